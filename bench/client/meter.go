// Counts what is completed during the measurement, and samples the latency of what was started during it.
package main

import (
	"log"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

const (
	never = time.Duration(math.MaxInt64)
	// How long the records that were due during the measurement may take after it.
	drainTimeout = 20 * time.Second
)

type meter struct {
	count, bytes    atomic.Int64
	activeConsumers atomic.Int64
	consumed        atomic.Int64
	commits         atomic.Int64
	failedCommits   atomic.Int64
	backlogRecords  atomic.Int64
	// Zero until the backlog is drained.
	backlogNanos atomic.Int64
	cipher       atomic.Value

	// The mutex guards the fields below.
	sync.Mutex
	from, until time.Duration
	latencies   latencies
}

func newMeter() *meter {
	m := &meter{from: never, until: never, latencies: latencies{total: newHistogram(3)}}
	m.cipher.Store("")
	return m
}

func (m *meter) add(count, bytes int) {
	m.count.Add(int64(count))
	m.bytes.Add(int64(bytes))
}

// Returns a function that counts one record of one consumer.
func (m *meter) consumerCounter() func() {
	activate := sync.OnceFunc(func() { m.activeConsumers.Add(1) })
	return func() {
		activate()
		m.consumed.Add(1)
	}
}

func (m *meter) sample(began time.Duration) {
	m.Lock()
	defer m.Unlock()
	if m.from <= began && began < m.until {
		m.latencies.record(began-m.from, now()-began)
	}
}

func (m *meter) samples() int {
	m.Lock()
	defer m.Unlock()
	return int(m.latencies.total.TotalCount())
}

func (m *meter) begin() {
	m.Lock()
	defer m.Unlock()
	m.from = now()
	m.count.Store(0)
	m.bytes.Store(0)
	m.consumed.Store(0)
	m.commits.Store(0)
	m.failedCommits.Store(0)
}

func (m *meter) end() map[string]any {
	m.Lock()
	defer m.Unlock()
	m.until = now()
	return map[string]any{"seconds": (m.until - m.from).Seconds(), "count": m.count.Load(), "bytes": m.bytes.Load(), "consumed": m.consumed.Load(), "cipher": m.cipher.Load()}
}

// The load goes on while this waits for the consumers.
func (m *meter) addConsumers(report map[string]any) {
	if *mode == "end-to-end" && *group != "" {
		await(drainTimeout, func() bool { return m.commits.Load() > 0 })
		report["commits"] = m.commits.Load()
		report["failed_commits"] = m.failedCommits.Load()
	}
	if *backlogAt > 0 && await(drainTimeout, func() bool { return m.backlogNanos.Load() > 0 }) {
		report["backlog_seconds"] = time.Duration(m.backlogNanos.Load()).Seconds()
		report["backlog_records"] = m.backlogRecords.Load()
	}
}

// A cold or overloaded server may complete nothing within a short load. The load is then extended.
func (m *meter) awaitProgress() {
	if !await(time.Minute, func() bool {
		active := int(m.activeConsumers.Load())
		return m.count.Load() > 0 && active >= *fanOut && (*mode != "end-to-end" || active == *followers)
	}) {
		log.Fatal("nothing was completed in a minute")
	}
}

// In an open loop it first waits for every record that was due, so that a stall at the end of the measurement counts.
func (m *meter) addLatencies(report map[string]any) {
	if *rate > 0 && *openLoop && *transaction == 0 && *mode != "log-in" {
		dueBefore := func(moment time.Duration) int { return int((moment + interval() - 1) / interval()) }
		due := dueBefore(m.until) - dueBefore(m.from)
		await(drainTimeout, func() bool { return m.samples() >= due })
		report["unfinished"] = max(0, due-m.samples())
	}
	m.Lock()
	defer m.Unlock()
	m.latencies.addTo(report, m.until-m.from)
}

func await(timeout time.Duration, condition func() bool) bool {
	for deadline := now() + timeout; !condition(); time.Sleep(10 * time.Millisecond) {
		if now() > deadline {
			return false
		}
	}
	return true
}
