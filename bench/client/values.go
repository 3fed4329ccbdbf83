// The codecs, and the values that producers send.
package main

import (
	cryptorand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// So many that a batch rarely has a value twice.
const distinctValues = 4096

func chosenCodec() kgo.CompressionCodec {
	chosen, found := map[string]kgo.CompressionCodec{
		"none":   kgo.NoCompression(),
		"gzip":   kgo.GzipCompression(),
		"snappy": kgo.SnappyCompression(),
		"lz4":    kgo.Lz4Compression(),
		"zstd":   kgo.ZstdCompression(),
	}[*codec]
	if !found {
		check(fmt.Errorf("unknown codec %q", *codec))
	}
	return chosen
}

const valuesBytesMax = 16 << 20

var sharedValues = sync.OnceValue(newValues)

// With a codec the values are text, because franz-go does not compress a batch that would grow.
func newValues() [][]byte {
	if *codec == "none" {
		value := make([]byte, *recordBytes)
		cryptorand.Read(value)
		return [][]byte{value}
	}
	values := make([][]byte, min(distinctValues, 1 + valuesBytesMax / *recordBytes))
	for index := range values {
		var text []byte
		for len(text) < *recordBytes {
			text = fmt.Appendf(text, `{"customer":%d,"article":%d,"state":"ordered"}`, rand.IntN(1e8), rand.IntN(1e4))
		}
		values[index] = text[:*recordBytes]
	}
	return values
}
