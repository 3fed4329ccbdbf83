// A franz-go member of a consumer group, with the arguments and the output of tests/clients/member.py. It reads committed records.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	running, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.ConsumerGroup(os.Args[2]),
		kgo.ConsumeTopics(os.Args[3]),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.DisableAutoCommit(),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for running.Err() == nil {
		var records [][2]int64
		client.PollFetches(running).EachRecord(func(record *kgo.Record) {
			records = append(records, [2]int64{int64(record.Partition), record.Offset})
		})
		if len(records) == 0 {
			continue
		}
		if err := json.NewEncoder(os.Stdout).Encode(map[string]any{"records": records}); err != nil {
			log.Fatal(err)
		}
		if err := client.CommitUncommittedOffsets(context.Background()); err != nil {
			log.Fatal(err)
		}
	}
}
