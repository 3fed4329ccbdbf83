# A driver file for the OpenMessaging Benchmark. It has not been run with that benchmark.
# Set bootstrap.servers. The same file measures Apache Kafka, which does not flush by default.
name: Millrace
driverClass: io.openmessaging.benchmark.driver.kafka.KafkaBenchmarkDriver
replicationFactor: 3
topicConfig: |
  min.insync.replicas=2
commonConfig: |
  bootstrap.servers=localhost:9092
producerConfig: |
  acks=all
  enable.idempotence=true
  linger.ms=1
  batch.size=131072
consumerConfig: |
  auto.offset.reset=earliest
  enable.auto.commit=false
