// Producers and consumers.
package main

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// At maximum throughput the latency of one in this many records is sampled, which spares the client's core.
const recordsPerSample = 16

func newClient(config *tls.Config, options ...kgo.Opt) *kgo.Client {
	options = append(options, kgo.SeedBrokers(*address), kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)))
	if config != nil {
		options = append(options, kgo.DialTLSConfig(config))
	}
	if *user != "" {
		login := scram.Auth{User: *user, Pass: os.Getenv("PASSWORD")}.AsSha256Mechanism()
		options = append(options, kgo.SASL(login))
	}
	client, err := kgo.NewClient(options...)
	check(err)
	return client
}

// Client i has the partitions i, i + clients, and so on.
func partitionsOf(index, clients int) (own []int32) {
	for partition := index; partition < *partitions; partition += clients {
		own = append(own, int32(partition))
	}
	return own
}

func newProducer(config *tls.Config, index int) *kgo.Client {
	options := []kgo.Opt{
		kgo.DefaultProduceTopic(*topic),
		kgo.ProducerBatchCompression(chosenCodec()),
		kgo.ProducerLinger(time.Duration(*lingerMs) * time.Millisecond),
	}
	if level, found := map[string]kgo.Acks{"0": kgo.NoAck(), "1": kgo.LeaderAck()}[*acks]; found {
		options = append(options, kgo.RequiredAcks(level), kgo.DisableIdempotentWrite())
	}
	if *pinned {
		options = append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	}
	if *batchBytes > 0 {
		options = append(options, kgo.ProducerBatchMaxBytes(int32(*batchBytes)))
	}
	if *buffered > 0 {
		options = append(options, kgo.MaxBufferedRecords(*buffered))
	}
	if *transaction > 0 {
		options = append(options, kgo.TransactionalID(fmt.Sprintf("%s-%d", *topic, index)))
	}
	return newClient(config, options...)
}

// With a lead-in, a first record opens the connection and gets the producer id.
func prepareProducer(config *tls.Config, index int, m *meter) func() {
	client := newProducer(config, index)
	if *leadIn && *mode == "produce" && *transaction == 0 {
		check(client.ProduceSync(context.Background(), &kgo.Record{Value: sharedValues()[0]}).FirstErr())
	}
	return func() { produce(client, index, m) }
}

func produce(client *kgo.Client, index int, m *meter) {
	values := sharedValues()
	own, sent, isEndToEnd := partitionsOf(index, *connections), 0, *mode == "end-to-end"
	send := func(began time.Duration) {
		value := values[sent%len(values)]
		record := &kgo.Record{Value: value}
		if *pinned {
			record.Partition = own[sent%len(own)]
		}
		if *keyed {
			record.Key = binary.BigEndian.AppendUint64(nil, rand.Uint64())
		}
		if isEndToEnd {
			record.Value = slices.Clone(value)
			binary.BigEndian.PutUint64(record.Value, uint64(began))
		}
		isSampled := !isEndToEnd && *transaction == 0 && (*rate > 0 || sent%recordsPerSample == 0)
		sent++
		client.Produce(context.Background(), record, func(_ *kgo.Record, err error) {
			check(err)
			m.add(1, len(value))
			if isSampled {
				m.sample(began)
			}
		})
	}
	switch {
	case *transaction > 0:
		commitRepeatedly(client, send, m)
	case *rate > 0 && *openLoop:
		paced(index, *connections, send)
	case *rate > 0:
		paced(index, *connections, func(time.Duration) { send(now()) })
	default:
		for {
			send(now())
		}
	}
}

// Latencies are those of whole transactions.
func commitRepeatedly(client *kgo.Client, send func(time.Duration), m *meter) {
	for {
		began := now()
		check(client.BeginTransaction())
		for range *transaction {
			send(began)
		}
		check(client.Flush(context.Background()))
		check(client.EndTransaction(context.Background(), kgo.TryCommit))
		m.sample(began)
	}
}

func newConsumer(config *tls.Config, own []int32, from kgo.Offset) *kgo.Client {
	offsets := map[int32]kgo.Offset{}
	for _, partition := range own {
		offsets[partition] = from
	}
	return newClient(config, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{*topic: offsets}))
}

func reachesEnd(partition kgo.FetchTopicPartition) bool {
	count := len(partition.Records)
	return count > 0 && partition.Records[count-1].Offset+1 == partition.HighWatermark
}

// Reads from the start, and closes the returned channel at the end. No partition may be empty.
func fetch(config *tls.Config, m *meter) <-chan struct{} {
	drained, unfinished := make(chan struct{}), &atomic.Int64{}
	unfinished.Store(int64(*partitions))
	if *pinned {
		unfinished.Store(1)
	}
	for index := range *connections {
		go fetchPartitions(config, partitionsOf(index, *connections), m, func() {
			if unfinished.Add(-1) == 0 {
				close(drained)
			}
		})
	}
	return drained
}

func fetchPartitions(config *tls.Config, own []int32, m *meter, atEnd func()) {
	client := newConsumer(config, own, kgo.NewOffset().AtStart())
	for {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		fetches.EachPartition(func(partition kgo.FetchTopicPartition) {
			bytes := 0
			for _, record := range partition.Records {
				bytes += len(record.Value)
			}
			m.add(len(partition.Records), bytes)
			if reachesEnd(partition) {
				atEnd()
			}
		})
	}
}
