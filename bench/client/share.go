// Share consumers at the library's defaults: each poll accepts the records of the one before.
package main

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type shareConsumers struct {
	meter               *meter
	joined              sync.WaitGroup
	started, drained    chan struct{}
	finish              sync.Once
	redelivered, failed atomic.Int64
}

type tally struct{ count, bytes int }

// The accepted records of one consumer that await the broker's response, by partition. A response counts for all of them, so the meter
// is ahead by at most one poll of each consumer.
type unconfirmed struct {
	sync.Mutex
	tallies map[int32]tally
}

func (u *unconfirmed) add(polled map[int32]tally) {
	u.Lock()
	defer u.Unlock()
	for partition, it := range polled {
		before := u.tallies[partition]
		u.tallies[partition] = tally{before.count + it.count, before.bytes + it.bytes}
	}
}

func (u *unconfirmed) take(partition int32) tally {
	u.Lock()
	defer u.Unlock()
	taken := u.tallies[partition]
	delete(u.tallies, partition)
	return taken
}

// Returns when each consumer has accepted its first records, and the group has had time to settle.
func joinShareGroup(m *meter) *shareConsumers {
	s := &shareConsumers{meter: m, started: make(chan struct{}), drained: make(chan struct{})}
	s.joined.Add(*connections)
	for range *connections {
		go s.consume()
	}
	s.joined.Wait()
	time.Sleep(*settle)
	return s
}

// Returns a channel that is closed when enough records are acknowledged.
func (s *shareConsumers) start() <-chan struct{} {
	close(s.started)
	return s.drained
}

func (s *shareConsumers) addCounts(report map[string]any) {
	report["redelivered"], report["failed_acknowledgements"] = s.redelivered.Load(), s.failed.Load()
}

func (s *shareConsumers) consume() {
	pending := &unconfirmed{tallies: map[int32]tally{}}
	onResponse := func(_ *kgo.Client, results kgo.ShareAckResults) {
		for _, result := range results {
			s.count(pending.take(result.Partition), result.Err)
		}
	}
	client := newClient(tlsConfig(s.meter), kgo.ShareGroup(*group), kgo.ConsumeTopics(*topic), kgo.ShareAckCallback(onResponse))
	for client.PollFetches(context.Background()).NumRecords() == 0 {
	}
	client.MarkAcks(kgo.AckAccept)
	check(client.FlushAcks(context.Background()))
	s.joined.Done()
	<-s.started
	for {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		pending.add(s.tally(fetches))
	}
}

func (s *shareConsumers) tally(fetches kgo.Fetches) map[int32]tally {
	polled := map[int32]tally{}
	fetches.EachPartition(func(partition kgo.FetchTopicPartition) {
		it := polled[partition.Partition]
		for _, record := range partition.Records {
			it = tally{it.count + 1, it.bytes + len(record.Value)}
			if record.DeliveryCount() > 1 {
				s.redelivered.Add(1)
			}
		}
		polled[partition.Partition] = it
	})
	return polled
}

func (s *shareConsumers) count(acknowledged tally, err error) {
	if err != nil {
		s.failed.Add(int64(acknowledged.count))
		return
	}
	s.meter.add(acknowledged.count, acknowledged.bytes)
	if s.meter.count.Load() >= *records {
		s.finish.Do(func() { close(s.drained) })
	}
}
