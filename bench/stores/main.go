// Command stores measures what offset commits would be to ZooKeeper and to etcd: three nodes on this machine, each of which has a write on
// stable storage before it counts, and clients with one request under way. A request sets the offsets of all partitions of one group.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"sort"
	"strconv"
	"sync"
	"syscall"
	"time"
)

const (
	nodes    = 3
	readyMax = time.Minute
)

// A client of one node, with a connection of its own.
type client interface {
	// commit sets the offsets of a group's partitions, all or none.
	commit(group string, partitions int, offset string) error
	close()
}

type store interface {
	// command starts a node, from 0 on, whose files are in the directory.
	command(node int, directory string) (*exec.Cmd, error)
	connect(node int) (client, error)
	// prepare makes what a commit needs to be there.
	prepare(client client, groups []string, partitions int) error
}

type outcome struct {
	Store            string  `json:"store"`
	CommitsPerSecond float64 `json:"commits_per_second"`
	P99Ms            float64 `json:"p99_ms"`
}

func main() {
	log.SetFlags(0)
	seconds := flag.Int("seconds", 10, "duration of the run in seconds")
	connections := flag.Int("connections", 200, "number of clients, each with one request in flight")
	groupCount := flag.Int("groups", 1000, "number of consumer groups")
	partitions := flag.Int("partitions", 10, "offsets per request")
	port := flag.Int("port", 30_000, "first of nine ports on 127.0.0.1")
	data := flag.String("data", "", "an empty directory for the nodes' files")
	result := flag.String("json", "/dev/stdout", "file to write the result to")
	flag.Parse()
	if *data == "" || flag.NArg() != 1 {
		log.Fatal("usage: stores --data DIR [flags] zookeeper|etcd")
	}
	stores := map[string]store{"zookeeper": zooKeeper{*port}, "etcd": etcd{*port}}
	store, known := stores[flag.Arg(0)]
	if !known {
		log.Fatalf("unknown store %s: expected zookeeper or etcd", flag.Arg(0))
	}
	cluster, err := start(store, *data)
	defer cluster.stop()
	if err == nil {
		var found outcome
		groups := make([]string, *groupCount)
		for number := range groups {
			groups[number] = fmt.Sprintf("group-%06d", number)
		}
		found, err = measure(store, groups, *partitions, *connections, time.Duration(*seconds)*time.Second)
		found.Store = flag.Arg(0)
		if err == nil {
			err = write(*result, found)
		}
	}
	if err != nil {
		cluster.stop()
		log.Fatal(err)
	}
}

func write(path string, found outcome) error {
	text, err := json.Marshal(found)
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(text, '\n'), 0o600)
}

type cluster []*exec.Cmd

func start(store store, data string) (cluster, error) {
	var started cluster
	for node := range nodes {
		directory := filepath.Join(data, strconv.Itoa(node))
		if err := os.MkdirAll(directory, 0o700); err != nil {
			return started, err
		}
		command, err := store.command(node, directory)
		if err != nil {
			return started, err
		}
		output, err := os.Create(filepath.Join(directory, "log"))
		if err != nil {
			return started, err
		}
		command.Stdout, command.Stderr = output, output
		// Whoever kills this program ends the nodes as well.
		command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := command.Start(); err != nil {
			return started, err
		}
		started = append(started, command)
	}
	return started, nil
}

func (cluster cluster) stop() {
	for _, node := range cluster {
		_ = node.Process.Kill()
		_ = node.Wait()
	}
}

func measure(store store, groups []string, partitions, connections int, length time.Duration) (outcome, error) {
	clients := make([]client, connections)
	for number := range clients {
		connected, err := eventually(func() (client, error) { return store.connect(number % nodes) })
		if err != nil {
			return outcome{}, err
		}
		defer connected.close()
		clients[number] = connected
	}
	_, err := eventually(func() (bool, error) { return true, store.prepare(clients[0], groups, partitions) })
	if err != nil {
		return outcome{}, err
	}
	var (
		waiting sync.WaitGroup
		waits   = make([][]time.Duration, connections)
		failed  = make([]error, connections)
	)
	begun := time.Now()
	for number, client := range clients {
		waiting.Go(func() {
			for round := 0; time.Since(begun) < length; round++ {
				group := groups[(number+round*connections)%len(groups)]
				sent := time.Now()
				if failed[number] = client.commit(group, partitions, strconv.Itoa(round)); failed[number] != nil {
					return
				}
				waits[number] = append(waits[number], time.Since(sent))
			}
		})
	}
	waiting.Wait()
	took := time.Since(begun).Seconds()
	var all []time.Duration
	for _, some := range waits {
		all = append(all, some...)
	}
	if err := errors.Join(failed...); err != nil {
		return outcome{}, err
	}
	sort.Slice(all, func(left, right int) bool { return all[left] < all[right] })
	return outcome{
		CommitsPerSecond: float64(len(all)*partitions) / took,
		P99Ms:            all[len(all)*99/100].Seconds() * 1000,
	}, nil
}

// eventually tries again until it succeeds: a node needs some time to start, and all need it to elect a leader.
func eventually[T any](try func() (T, error)) (T, error) {
	for begun := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		value, err := try()
		if err == nil || time.Since(begun) > readyMax {
			return value, err
		}
	}
}
