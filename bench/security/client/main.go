// The client of `scripts/bench --security`: franz-go over SASL_SSL with SCRAM-SHA-256. It prints one JSON report.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

var (
	mode        = flag.String("mode", "produce", "produce, fetch or log-in")
	address     = flag.String("address", "", "the broker's SASL_SSL listener")
	caFile      = flag.String("ca", "", "PEM file of the certificate authority")
	user        = flag.String("user", "", "SCRAM user; the password is in $PASSWORD")
	topic       = flag.String("topic", "", "topic")
	partitions  = flag.Int("partitions", 1, "partitions, divided among the connections")
	connections = flag.Int("connections", 1, "clients, each with one connection for its records")
	recordBytes = flag.Int("record-bytes", 1000, "size of a value")
	buffered    = flag.Int("buffered-records", 1000, "unacknowledged records per client")
	rate        = flag.Int("rate", 0, "records or logins per second; 0 produces as fast as possible")
	leadIn      = flag.Float64("lead-in-seconds", 0, "unmeasured load")
	seconds     = flag.Float64("seconds", 1, "measured load; a fetch ends earlier at the end of the topic")
	pids        = flag.String("pids", "", "comma-separated server processes, for their CPU time")
)

// What was completed since the last reset.
type meter struct {
	sync.Mutex
	count, bytes int
	latencies    []time.Duration
	cipher       string
}

func (m *meter) add(count, bytes int, began time.Time) {
	m.Lock()
	defer m.Unlock()
	m.count += count
	m.bytes += bytes
	if !began.IsZero() {
		m.latencies = append(m.latencies, time.Since(began))
	}
}

func (m *meter) reset() {
	m.Lock()
	defer m.Unlock()
	m.count, m.bytes, m.latencies = 0, 0, nil
}

// A cold or overloaded server may complete nothing within a short load. The load is then extended.
func (m *meter) awaitProgress() {
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		m.Lock()
		count := m.count
		m.Unlock()
		if count > 0 {
			return
		}
	}
	log.Fatal("nothing was completed in a minute")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// There is no session cache, so every handshake is a full one.
func tlsConfig(m *meter) *tls.Config {
	pem, err := os.ReadFile(*caFile)
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	noteCipher := func(state tls.ConnectionState) error {
		m.Lock()
		defer m.Unlock()
		m.cipher = fmt.Sprintf("%s, %s", tls.VersionName(state.Version), tls.CipherSuiteName(state.CipherSuite))
		return nil
	}
	return &tls.Config{RootCAs: roots, CurvePreferences: []tls.CurveID{tls.X25519}, VerifyConnection: noteCipher}
}

// The clock of clock_getcpuclockid(3), since the 10 ms ticks of /proc are too coarse for a difference of 3%.
func cpuSeconds(pid int) float64 {
	var spec syscall.Timespec
	if _, _, errno := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(^pid<<3|2), uintptr(unsafe.Pointer(&spec)), 0); errno != 0 {
		log.Fatalf("cannot read the CPU time of process %d: %v", pid, errno)
	}
	return float64(spec.Nano()) / 1e9
}

func serverCPUSeconds() (total float64) {
	for word := range strings.SplitSeq(*pids, ",") {
		pid, err := strconv.Atoi(word)
		check(err)
		total += cpuSeconds(pid)
	}
	return total
}

// Calls `start` -rate times a second, and catches up after a delay.
func paced(start func()) {
	for next := time.Now(); ; next = next.Add(time.Second / time.Duration(*rate)) {
		time.Sleep(time.Until(next))
		start()
	}
}

func duration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}

func main() {
	flag.Parse()
	log.SetFlags(0)
	debug.SetGCPercent(400)
	m := &meter{}
	config := tlsConfig(m)
	drained := make(chan struct{}, *connections)
	for index := range *connections {
		switch *mode {
		case "produce":
			go produce(config, index, m)
		case "fetch":
			go fetch(config, index, m, drained)
		case "log-in":
			go logInRepeatedly(config, m)
		default:
			log.Fatalf("unknown mode %q", *mode)
		}
	}

	if *leadIn > 0 {
		m.awaitProgress()
		time.Sleep(duration(*leadIn))
		m.reset()
	}
	began, serverBefore, clientBefore := time.Now(), serverCPUSeconds(), cpuSeconds(os.Getpid())
	select {
	case <-time.After(duration(*seconds)):
	case <-drained:
	}
	m.awaitProgress()
	m.Lock()
	report := map[string]any{
		"seconds":            time.Since(began).Seconds(),
		"server_cpu_seconds": serverCPUSeconds() - serverBefore,
		"client_cpu_seconds": cpuSeconds(os.Getpid()) - clientBefore,
		"count":              m.count,
		"bytes":              m.bytes,
		"cipher":             m.cipher,
	}
	if count := len(m.latencies); count > 0 {
		slices.Sort(m.latencies)
		report["p99_ms"] = m.latencies[count*99/100].Seconds() * 1000
	}
	check(json.NewEncoder(os.Stdout).Encode(report))
}
