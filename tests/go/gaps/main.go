// A reader for tests/conformance/gap_reading.py. The first argument names the library: franz-go, sarama or kafka-go.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

const maxWait = 100 * time.Millisecond

type read struct {
	bootstrap, topic string
	start, end       int64
	fetchBytes       int32
}

// show prints a record and returns whether it is the last one of the read.
func (r read) show(offset int64, key, value []byte) bool {
	fmt.Printf("%d %s %s\n", offset, key, value)
	return offset+1 >= r.end
}

func main() {
	library := map[string]func(read){"franz-go": withFranz, "sarama": withSarama, "kafka-go": withKafkaGo}[os.Args[1]]
	for _, argument := range os.Args[4:] {
		r := read{bootstrap: os.Args[2], topic: os.Args[3]}
		_, err := fmt.Sscanf(argument, "%d:%d:%d", &r.start, &r.end, &r.fetchBytes)
		check(err)
		library(r)
		fmt.Println("end")
	}
}

func withFranz(r read) {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(r.bootstrap),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{r.topic: {0: kgo.NewOffset().At(r.start)}}),
		kgo.FetchMaxPartitionBytes(r.fetchBytes),
		kgo.FetchMaxWait(maxWait),
	)
	check(err)
	defer client.Close()
	for {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())
		for _, record := range fetches.Records() {
			if r.show(record.Offset, record.Key, record.Value) {
				return
			}
		}
	}
}

func withSarama(r read) {
	config := sarama.NewConfig()
	config.Consumer.Fetch.Default = r.fetchBytes
	config.Consumer.MaxWaitTime = maxWait
	config.Consumer.Return.Errors = true
	consumer, err := sarama.NewConsumer([]string{r.bootstrap}, config)
	check(err)
	defer consumer.Close()
	partition, err := consumer.ConsumePartition(r.topic, 0, r.start)
	check(err)
	defer partition.Close()
	for {
		select {
		case message := <-partition.Messages():
			if r.show(message.Offset, message.Key, message.Value) {
				return
			}
		case err := <-partition.Errors():
			check(err)
		}
	}
}

func withKafkaGo(r read) {
	// The library also uses MaxWait as the deadline for the response.
	config := kafka.ReaderConfig{Brokers: []string{r.bootstrap}, Topic: r.topic, MinBytes: 1, MaxBytes: int(r.fetchBytes), MaxWait: 5 * maxWait}
	reader := kafka.NewReader(config)
	defer reader.Close()
	check(reader.SetOffset(r.start))
	for {
		message, err := reader.ReadMessage(context.Background())
		check(err)
		if r.show(message.Offset, message.Key, message.Value) {
			return
		}
	}
}

func check(err error) {
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}
