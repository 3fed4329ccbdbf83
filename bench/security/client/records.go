// Producers and consumers. Connection i has the partitions i, i + connections, and so on.
package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func newClient(config *tls.Config, options ...kgo.Opt) *kgo.Client {
	login := scram.Auth{User: *user, Pass: os.Getenv("PASSWORD")}.AsSha256Mechanism()
	warnings := kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil))
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(*address), kgo.DialTLSConfig(config), kgo.SASL(login), warnings)...)
	check(err)
	return client
}

func partitionsOf(index int) (own []int32) {
	for partition := index; partition < *partitions; partition += *connections {
		own = append(own, int32(partition))
	}
	return own
}

// Idempotent, with acks=all, without compression and without linger.
func produce(config *tls.Config, index int, m *meter) {
	client := newClient(config,
		kgo.DefaultProduceTopic(*topic),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerLinger(0),
		kgo.MaxBufferedRecords(*buffered),
	)
	value := make([]byte, *recordBytes)
	rand.Read(value)
	own, sent := partitionsOf(index), 0
	send := func(began time.Time) {
		record := &kgo.Record{Value: value, Partition: own[sent%len(own)]}
		sent++
		client.Produce(context.Background(), record, func(_ *kgo.Record, err error) {
			check(err)
			m.add(1, len(value), began)
		})
	}
	if *rate > 0 {
		paced(func() { send(time.Now()) })
	}
	for {
		send(time.Time{})
	}
}

// Reads from the start, and reports on `drained` when one of its partitions has no more records.
func fetch(config *tls.Config, index int, m *meter, drained chan<- struct{}) {
	offsets := map[int32]kgo.Offset{}
	for _, partition := range partitionsOf(index) {
		offsets[partition] = kgo.NewOffset().AtStart()
	}
	client := newClient(config, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{*topic: offsets}))
	for isDrained := false; !isDrained; {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		fetches.EachPartition(func(partition kgo.FetchTopicPartition) {
			bytes := 0
			for _, record := range partition.Records {
				bytes += len(record.Value)
				isDrained = isDrained || record.Offset+1 == partition.HighWatermark
			}
			m.add(len(partition.Records), bytes, time.Time{})
		})
	}
	drained <- struct{}{}
}
