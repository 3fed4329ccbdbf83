// Producers at a fixed rate and the consumers of a fan-out, with sarama.
package main

import (
	"crypto/tls"
	"encoding/binary"
	"log"
	"math/rand/v2"
	"time"

	"github.com/IBM/sarama"
)

func startSarama(tlsConfig *tls.Config, m *meter) {
	if *rate == 0 {
		log.Fatal("sarama needs -rate")
	}
	config := sarama.NewConfig()
	config.Version = sarama.V3_6_0_0
	config.Net.TLS.Enable = tlsConfig != nil
	config.Net.TLS.Config = tlsConfig
	config.Consumer.Offsets.Initial = sarama.OffsetNewest
	config.Producer.Return.Successes = true
	config.Producer.Flush.Frequency = time.Duration(*lingerMs) * time.Millisecond
	config.Producer.MaxMessageBytes = max(config.Producer.MaxMessageBytes, *batchBytes)
	check(config.Producer.Compression.UnmarshalText([]byte(*codec)))
	switch *acks {
	case "0":
		config.Producer.RequiredAcks = sarama.NoResponse
	case "all":
		config.Producer.RequiredAcks = sarama.WaitForAll
		config.Producer.Idempotent = true
		config.Net.MaxOpenRequests = 1
	}
	for range *fanOut {
		readAllWithSarama(config, m)
	}
	startProducers(func(index int) func() { return prepareSaramaProducer(config, index, m) })
}

func prepareSaramaProducer(config *sarama.Config, index int, m *meter) func() {
	producer, err := sarama.NewAsyncProducer([]string{*address}, config)
	check(err)
	go func() { log.Fatal(<-producer.Errors()) }()
	values := sharedValues()
	send := func(began time.Duration) {
		value := sarama.ByteEncoder(values[rand.IntN(len(values))])
		message := &sarama.ProducerMessage{Topic: *topic, Value: value, Metadata: began}
		if *keyed {
			message.Key = sarama.ByteEncoder(binary.BigEndian.AppendUint64(nil, rand.Uint64()))
		}
		producer.Input() <- message
	}
	send(0)
	<-producer.Successes()
	return func() {
		go paced(index, *connections, send)
		for message := range producer.Successes() {
			m.add(1, *recordBytes)
			m.sample(message.Metadata.(time.Duration))
		}
	}
}

func readAllWithSarama(config *sarama.Config, m *meter) {
	consumer, err := sarama.NewConsumer([]string{*address}, config)
	check(err)
	count := m.consumerCounter()
	started := make(chan struct{})
	for _, partition := range partitionsOf(0, 1) {
		// Concurrently, because each start waits behind a parked fetch on the same connection.
		go func() {
			reader, err := consumer.ConsumePartition(*topic, partition, sarama.OffsetNewest)
			check(err)
			started <- struct{}{}
			for range reader.Messages() {
				count()
			}
		}()
	}
	for range *partitions {
		<-started
	}
}
