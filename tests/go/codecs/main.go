// A client for tests/clients/test_codecs.py. Arguments: LIBRARY BOOTSTRAP TOPIC CODEC.
// It sends each line of its input as one batch, reads the topic, and prints the values.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	input, err := io.ReadAll(os.Stdin)
	check(err)
	run := withFranz
	if os.Args[1] == "sarama" {
		run = withSarama
	}
	run(os.Args[2], os.Args[3], os.Args[4], strings.Fields(string(input)))
}

func withFranz(bootstrap, topic, codec string, values []string) {
	codecs := map[string]kgo.CompressionCodec{
		"gzip":   kgo.GzipCompression(),
		"snappy": kgo.SnappyCompression(),
		"lz4":    kgo.Lz4Compression(),
		"zstd":   kgo.ZstdCompression(),
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.ProducerBatchCompression(codecs[codec]))
	check(err)
	defer client.Close()
	for _, value := range values {
		record := &kgo.Record{Topic: topic, Value: []byte(value)}
		check(client.ProduceSync(context.Background(), record).FirstErr())
	}
	consumer, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.ConsumeTopics(topic))
	check(err)
	for read := 0; read < len(values); {
		fetches := consumer.PollFetches(context.Background())
		check(fetches.Err())
		fetches.EachRecord(func(record *kgo.Record) { fmt.Println(string(record.Value)) })
		read += fetches.NumRecords()
	}
}

func withSarama(bootstrap, topic, codec string, values []string) {
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	check(config.Producer.Compression.UnmarshalText([]byte(codec)))
	producer, err := sarama.NewSyncProducer([]string{bootstrap}, config)
	check(err)
	defer producer.Close()
	for _, value := range values {
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)})
		check(err)
	}
	consumer, err := sarama.NewConsumer([]string{bootstrap}, config)
	check(err)
	partition, err := consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
	check(err)
	for range values {
		fmt.Println(string((<-partition.Messages()).Value))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
