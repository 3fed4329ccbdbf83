// The consumers of an end-to-end load that follow the producers.
package main

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A consumer with this many commits in flight waits before its next poll.
const pendingCommitsMax = 1000

// Reads new records. Each value starts with the time that its latency counts from.
func follow(config *tls.Config, index int, m *meter) {
	client := newConsumer(config, partitionsOf(index, *followers), kgo.NewOffset().AtEnd())
	pendingCommits := make(chan struct{}, pendingCommitsMax)
	hasConsumed := false
	for {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		if fetches.NumRecords() == 0 {
			continue
		}
		if !hasConsumed {
			hasConsumed = true
			m.activeConsumers.Add(1)
		}
		fetches.EachRecord(func(record *kgo.Record) {
			m.sample(time.Duration(binary.BigEndian.Uint64(record.Value)))
		})
		if *group != "" {
			request := commitRequest(fetches)
			pendingCommits <- struct{}{}
			go func() {
				commit(client, request, m)
				<-pendingCommits
			}()
		}
	}
}

// One consumer of a fan-out.
func readAll(config *tls.Config, m *meter) {
	client := newConsumer(config, partitionsOf(0, 1), kgo.NewOffset().AtEnd())
	count := m.consumerCounter()
	for {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		fetches.EachRecord(func(*kgo.Record) { count() })
	}
}

func commitRequest(fetches kgo.Fetches) *kmsg.OffsetCommitRequest {
	request := kmsg.NewPtrOffsetCommitRequest()
	request.Group = *group
	fetches.EachTopic(func(fetched kgo.FetchTopic) {
		committed := kmsg.OffsetCommitRequestTopic{Topic: fetched.Topic, TopicID: fetched.TopicID}
		for _, partition := range fetched.Partitions {
			if count := len(partition.Records); count > 0 {
				position := kmsg.NewOffsetCommitRequestTopicPartition()
				position.Partition = partition.Partition
				position.Offset = partition.Records[count-1].Offset + 1
				committed.Partitions = append(committed.Partitions, position)
			}
		}
		request.Topics = append(request.Topics, committed)
	})
	return request
}

// Sends a raw request, so that several are in flight, as with Java's commitAsync.
func commit(client *kgo.Client, request *kmsg.OffsetCommitRequest, m *meter) {
	response, err := request.RequestWith(context.Background(), client)
	if err != nil || hasError(response) {
		m.failedCommits.Add(1)
	} else {
		m.commits.Add(1)
	}
}

func hasError(response *kmsg.OffsetCommitResponse) bool {
	for _, committed := range response.Topics {
		for _, partition := range committed.Partitions {
			if partition.ErrorCode != 0 {
				return true
			}
		}
	}
	return false
}
