// Counts what is completed during the measurement, and samples the latency of what was started during it.
package main

import (
	"log"
	"math"
	"slices"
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
	count, bytes atomic.Int64
	hasConsumed  atomic.Bool
	cipher       atomic.Value

	// The mutex guards the fields below.
	sync.Mutex
	from, until time.Duration
	latencies   []time.Duration
}

func newMeter() *meter {
	m := &meter{from: never, until: never}
	m.cipher.Store("")
	return m
}

func (m *meter) add(count, bytes int) {
	m.count.Add(int64(count))
	m.bytes.Add(int64(bytes))
}

func (m *meter) sample(began time.Duration) {
	m.Lock()
	defer m.Unlock()
	if m.from <= began && began < m.until {
		m.latencies = append(m.latencies, now()-began)
	}
}

func (m *meter) samples() int {
	m.Lock()
	defer m.Unlock()
	return len(m.latencies)
}

func (m *meter) begin() {
	m.Lock()
	defer m.Unlock()
	m.from = now()
	m.count.Store(0)
	m.bytes.Store(0)
}

func (m *meter) end() map[string]any {
	m.Lock()
	defer m.Unlock()
	m.until = now()
	return map[string]any{"seconds": (m.until - m.from).Seconds(), "count": m.count.Load(), "bytes": m.bytes.Load(), "cipher": m.cipher.Load()}
}

// A cold or overloaded server may complete nothing within a short load. The load is then extended.
func (m *meter) awaitProgress() {
	if !await(time.Minute, func() bool { return m.count.Load() > 0 && (*mode != "end-to-end" || m.hasConsumed.Load()) }) {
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
	if count := len(m.latencies); count > 0 {
		slices.Sort(m.latencies)
		for name, permille := range map[string]int{"p50_ms": 500, "p99_ms": 990, "p999_ms": 999} {
			report[name] = m.latencies[count*permille/1000].Seconds() * 1000
		}
	}
}

func await(timeout time.Duration, condition func() bool) bool {
	for deadline := now() + timeout; !condition(); time.Sleep(10 * time.Millisecond) {
		if now() > deadline {
			return false
		}
	}
	return true
}
