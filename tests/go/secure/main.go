// franz-go's part of tests/clients/test_security_clients.py, which describes the input and the output.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

type testCase struct{ name, bootstrap, protocol, mechanism, secret, ca, keystore, until string }

func main() {
	var running sync.WaitGroup
	slots := make(chan struct{}, 4)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		f := strings.Split(lines.Text(), "\t")
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			if count, err := run(testCase{f[0], f[1], f[2], f[3], f[4], f[5], f[6], f[7]}); err != nil {
				fmt.Println(f[0], "failed:", err)
			} else {
				fmt.Println(f[0], count)
			}
		})
	}
	running.Wait()
}

func run(test testCase) (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	settings, err := options(test)
	if err != nil {
		return 0, err
	}
	client, err := kgo.NewClient(settings...)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	count := 0
	for ; count < 3 || !exists(test.until); count++ {
		value := strconv.Itoa(count)
		if err := client.ProduceSync(ctx, &kgo.Record{Topic: test.name, Value: []byte(value)}).FirstErr(); err != nil {
			return 0, err
		}
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return 0, err
		}
		if records := fetches.Records(); len(records) != 1 || string(records[0].Value) != value {
			return 0, fmt.Errorf("read %v instead of %s", records, value)
		}
		time.Sleep(50 * time.Millisecond)
	}
	return count, client.CommitUncommittedOffsets(ctx)
}

func options(test testCase) ([]kgo.Opt, error) {
	settings := []kgo.Opt{
		kgo.SeedBrokers(test.bootstrap), kgo.ConsumeTopics(test.name), kgo.ConsumerGroup(test.name), kgo.DisableAutoCommit(),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	}
	switch test.mechanism {
	case "PLAIN":
		settings = append(settings, kgo.SASL(plain.Auth{User: test.name, Pass: test.secret}.AsMechanism()))
	case "SCRAM-SHA-256":
		settings = append(settings, kgo.SASL(scram.Auth{User: test.name, Pass: test.secret}.AsSha256Mechanism()))
	case "SCRAM-SHA-512":
		settings = append(settings, kgo.SASL(scram.Auth{User: test.name, Pass: test.secret}.AsSha512Mechanism()))
	case "OAUTHBEARER":
		settings = append(settings, kgo.SASL(oauth.Auth{Token: test.secret}.AsMechanism()))
	}
	if !strings.HasSuffix(test.protocol, "SSL") {
		return settings, nil
	}
	authority, err := os.ReadFile(test.ca)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority)
	if test.keystore != "" {
		certificate, err := tls.LoadX509KeyPair(test.keystore, test.keystore)
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	return append(settings, kgo.DialTLSConfig(config)), nil
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
