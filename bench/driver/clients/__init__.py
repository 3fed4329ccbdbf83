"""The programs that send the load: franz-go, `millrace-bench`, Kafka's Java tools and librdkafka."""
