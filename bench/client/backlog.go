// The consumer of a backlog. It has its own process at the lowest priority, because its decoding
// would otherwise delay the clients whose latency is measured.
package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"os"
	"os/exec"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type backlogResult struct {
	Records  int64
	Duration time.Duration
}

func runBacklogProcess(m *meter) {
	time.Sleep(*backlogAt)
	program, err := os.Executable()
	check(err)
	arguments := append([]string{"--idle", "0", program}, os.Args[1:]...)
	command := exec.Command("chrt", append(arguments, "-mode=backlog")...)
	command.Stderr = os.Stderr
	// The child exits when this pipe closes.
	_, err = command.StdinPipe()
	check(err)
	output, err := command.Output()
	check(err)
	var result backlogResult
	check(json.Unmarshal(output, &result))
	m.backlogRecords.Store(result.Records)
	m.backlogNanos.Store(int64(result.Duration))
}

// Reads the topic from its start until it has caught up with every partition once.
func drainBacklog(config *tls.Config) backlogResult {
	began := now()
	client := newConsumer(config, partitionsOf(0, 1), kgo.NewOffset().AtStart())
	defer client.Close()
	var records int64
	caughtUp := map[int32]bool{}
	for len(caughtUp) < *partitions {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		records += int64(fetches.NumRecords())
		fetches.EachPartition(func(partition kgo.FetchTopicPartition) {
			if reachesEnd(partition) {
				caughtUp[partition.Partition] = true
			}
		})
	}
	return backlogResult{Records: records, Duration: now() - began}
}
