// The Go client of scripts/bench. Apart from its flags it uses its library's defaults.
//
// It prints `ready`, and measures between two bytes on its standard input; reading a topic ends earlier at the topic's end. It prints an
// empty line when the measurement ends, and then one JSON report.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"sync"
	"syscall"
	"time"
)

var (
	mode        = flag.String("mode", "produce", "produce, end-to-end (produce and consume), fetch (read from the start), share (consume in a share group), log-in, or backlog (see -backlog-at)")
	library     = flag.String("library", "franz-go", "franz-go, or sarama for mode produce")
	acks        = flag.String("acks", "all", "0, 1 or all; producers are idempotent with all")
	fanOut      = flag.Int("fan-out", 0, "consumers that each read all new records, beside mode produce")
	address     = flag.String("address", "", "the bootstrap broker")
	caFile      = flag.String("ca", "", "PEM file of the certificate authority; selects TLS")
	user        = flag.String("user", "", "SCRAM-SHA-256 user; the password is in $PASSWORD")
	topic       = flag.String("topic", "", "topic")
	partitions  = flag.Int("partitions", 1, "partitions of the topic")
	connections = flag.Int("connections", 1, "independent clients")
	pinned      = flag.Bool("pinned", false, "divide the partitions among the producers; a fetch ends with the first partition that ends")
	keyed       = flag.Bool("keyed", false, "give each record a random key of 8 bytes")
	recordBytes = flag.Int("record-bytes", 1000, "size of a value, at least 8")
	codec       = flag.String("codec", "none", "none, gzip, snappy, lz4 or zstd")
	lingerMs    = flag.Int("linger-ms", 5, "the producers' linger")
	buffered    = flag.Int("buffered-records", 0, "unacknowledged records per producer; 0 is the library's default")
	transaction = flag.Int("transaction-records", 0, "records per transaction; 0 produces without transactions")
	rate        = flag.Int("rate", 0, "records or logins per second, over all clients; 0 produces as fast as possible")
	openLoop    = flag.Bool("open-loop", true, "at a fixed rate, count latency from the scheduled send time and not the actual one")
	group       = flag.String("group", "", "the share group; end-to-end consumers commit to this group after every poll")
	followers   = flag.Int("consumers", 1, "end-to-end consumers, which divide the partitions")
	batchBytes  = flag.Int("batch-bytes", 0, "largest batch; 0 is the library's default")
	backlogAt   = flag.Duration("backlog-at", 0, "this long into the measurement, another consumer reads the topic from its start")
	reportEvery = flag.Duration("report-every", 0, "also report the latency of each such interval, and a percentile curve")
	records     = flag.Int64("records", 0, "share consumers stop when this many records are acknowledged")
	settle      = flag.Duration("settle", 0, "how long share consumers wait for their final assignments before the measurement")
	leadIn      = flag.Bool("lead-in", true, "start the load at once, and not with the measurement")
)

// Times are durations since this moment, which is also when the first record of a fixed rate is due.
var origin = time.Now()

// The records that were due before the producers had started are skipped.
var startedAt time.Duration

func now() time.Duration {
	return time.Since(origin)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Nil for plaintext. There is no session cache, so every handshake is a full one.
func tlsConfig(m *meter) *tls.Config {
	if *caFile == "" {
		return nil
	}
	pem, err := os.ReadFile(*caFile)
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(pem)
	noteCipher := func(state tls.ConnectionState) error {
		m.cipher.Store(fmt.Sprintf("%s, %s", tls.VersionName(state.Version), tls.CipherSuiteName(state.CipherSuite)))
		return nil
	}
	return &tls.Config{RootCAs: roots, CurvePreferences: []tls.CurveID{tls.X25519}, VerifyConnection: noteCipher}
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1e9
}

func interval() time.Duration {
	return time.Second / time.Duration(*rate)
}

// Calls `start` for the events first, first+step and so on of the fixed rate, and catches up after a delay.
func paced(first, step int, start func(due time.Duration)) {
	for due := time.Duration(first) * interval(); ; due += time.Duration(step) * interval() {
		if due >= startedAt {
			time.Sleep(due - now())
			start(due)
		}
	}
}

// Returns a channel that is closed when a fetch has reached the end.
func startLoad(m *meter) <-chan struct{} {
	config := tlsConfig(m)
	switch *mode {
	case "fetch":
		return fetch(config, m)
	case "log-in":
		go logInRepeatedly(config, m)
		return nil
	case "end-to-end":
		for index := range *followers {
			go follow(config, index, m)
		}
	case "produce":
		if *library == "sarama" {
			startSarama(config, m)
			return nil
		}
		for range *fanOut {
			go readAll(config, m)
		}
	default:
		log.Fatalf("unknown mode %q", *mode)
	}
	startProducers(func(index int) func() { return prepareProducer(config, index, m) })
	return nil
}

// Connects the producers a few at a time, and then starts all their loads.
func startProducers(prepare func(index int) func()) {
	loads := make([]func(), *connections)
	permits := make(chan struct{}, 32)
	var prepared sync.WaitGroup
	for index := range loads {
		permits <- struct{}{}
		prepared.Go(func() {
			loads[index] = prepare(index)
			<-permits
		})
	}
	prepared.Wait()
	startedAt = now()
	for _, load := range loads {
		go load()
	}
}

// Delivers each byte of the standard input. The client exits with the driver, which holds the other end.
func signals() <-chan struct{} {
	bytes := make(chan struct{}, 2)
	go func() {
		for {
			_, err := os.Stdin.Read(make([]byte, 1))
			check(err)
			bytes <- struct{}{}
		}
	}()
	return bytes
}

func main() {
	flag.Parse()
	log.SetFlags(0)
	if *recordBytes < 8 || *connections < 1 || *rate < 0 || *rate > 1e9 || (*mode == "log-in" && *rate == 0) {
		log.Fatal("-record-bytes, -connections or -rate is out of range")
	}
	m, signal := newMeter(), signals()
	if *mode == "backlog" {
		check(json.NewEncoder(os.Stdout).Encode(drainBacklog(tlsConfig(m))))
		return
	}
	var drained <-chan struct{}
	start := func() <-chan struct{} { return startLoad(m) }
	var consumers *shareConsumers
	if *mode == "share" {
		consumers = joinShareGroup(m)
		start = consumers.start
	}
	if *leadIn {
		drained = start()
		m.awaitProgress()
	}
	fmt.Println("ready")
	<-signal
	cpuBefore := cpuSeconds()
	m.begin()
	if *backlogAt > 0 {
		go runBacklogProcess(m)
	}
	if !*leadIn {
		drained = start()
	}
	select {
	case <-signal:
	case <-drained:
	}
	m.awaitProgress()
	report := m.end()
	report["client_cpu_seconds"] = cpuSeconds() - cpuBefore
	if consumers != nil {
		consumers.addCounts(report)
	}
	fmt.Println()
	m.addLatencies(report)
	m.addConsumers(report)
	check(json.NewEncoder(os.Stdout).Encode(report))
}
