// The franz-go share consumer of tests/clients/share_group.py, which describes the arguments and the output.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sys/unix"
)

const pollTimeout, commitTimeout = 200 * time.Millisecond, time.Minute

var statuses = map[string]kgo.AckStatus{"accept": kgo.AckAccept, "release": kgo.AckRelease, "reject": kgo.AckReject}

// Whether all acknowledgements of a partition succeeded. The library may send those of one poll in several requests.
type outcomes struct {
	sync.Mutex
	succeeded map[int32]bool
}

func (o *outcomes) add(_ *kgo.Client, results kgo.ShareAckResults) {
	o.Lock()
	defer o.Unlock()
	for _, result := range results {
		if result.Err != nil {
			log.Printf("partition %d: %v", result.Partition, result.Err)
		}
		earlier, isKnown := o.succeeded[result.Partition]
		o.succeeded[result.Partition] = result.Err == nil && (earlier || !isKnown)
	}
}

// Returns the confirmed partitions, and forgets all outcomes.
func (o *outcomes) take() []int32 {
	o.Lock()
	defer o.Unlock()
	confirmed := []int32{}
	for partition, succeeded := range o.succeeded {
		if succeeded {
			confirmed = append(confirmed, partition)
		}
	}
	clear(o.succeeded)
	return confirmed
}

func main() {
	results := &outcomes{succeeded: map[int32]bool{}}
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.ShareGroup(os.Args[2]),
		kgo.ClientID(os.Args[2]),
		kgo.ConsumeTopics(os.Args[3]),
		kgo.ShareAckCallback(results.add),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	)
	check(err)
	defer client.Close()
	var stopping atomic.Bool
	go func() {
		io.Copy(io.Discard, os.Stdin)
		stopping.Store(true)
	}()
	for !stopping.Load() {
		if records := poll(client); len(records) > 0 {
			commit(client, records, results)
		}
	}
}

func poll(client *kgo.Client) []*kgo.Record {
	ctx, cancel := context.WithTimeout(context.Background(), pollTimeout)
	defer cancel()
	began := now()
	fetches := client.PollFetches(ctx)
	fetches.EachError(func(_ string, partition int32, err error) {
		if !errors.Is(err, context.DeadlineExceeded) {
			log.Printf("partition %d: %v", partition, err)
		}
	})
	records, entries := fetches.Records(), [][]any{}
	for _, record := range records {
		entries = append(entries, []any{record.Partition, record.Offset, string(record.Key), record.DeliveryCount(), actionFor(record)})
	}
	report(map[string]any{"polled": began, "records": entries})
	return records
}

func commit(client *kgo.Client, records []*kgo.Record, results *outcomes) {
	ctx, cancel := context.WithTimeout(context.Background(), commitTimeout)
	defer cancel()
	results.take()
	for _, record := range records {
		record.Ack(statuses[actionFor(record)])
	}
	if err := client.FlushAcks(ctx); err != nil {
		log.Print(err)
		return
	}
	report(map[string]any{"committed": now(), "partitions": results.take()})
}

func actionFor(record *kgo.Record) string {
	for _, header := range record.Headers {
		if header.Key == "plan" {
			plan := strings.Split(string(header.Value), ",")
			return plan[min(int(record.DeliveryCount()), len(plan))-1]
		}
	}
	return "accept"
}

func now() int64 {
	var moment unix.Timespec
	check(unix.ClockGettime(unix.CLOCK_MONOTONIC, &moment))
	return moment.Nano()
}

func report(event map[string]any) {
	check(json.NewEncoder(os.Stdout).Encode(event))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
