/* The librdkafka client of scripts/bench. libraries.py describes its flags and its output. */

#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { TIMEOUT_MS = 60000, SAMPLES_MAX = 1 << 22, TEXT_BYTES = 4 << 20, RECORDS_PER_POLL = 64 };

static char **flags;
/* Each value is a part of this. */
static char *text;
static int record_bytes;
static int is_keyed;
static atomic_bool measuring;
static atomic_int ready;
static atomic_int samples;
static atomic_long produced;
static atomic_long consumed;
static atomic_long latencies[SAMPLES_MAX];

static const char *flag(const char *name) {
  size_t length = strlen(name);
  for (char **word = flags; *word; word++) {
    if (!strncmp(*word + 1, name, length) && (*word)[1 + length] == '=') return *word + length + 2;
  }
  return "";
}

static int number(const char *name) { return atoi(flag(name)); }

static long now_micros(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void fail(const char *message) {
  fprintf(stderr, "%s\n", message);
  _exit(1);
}

static void check(rd_kafka_error_t *error) {
  if (error) fail(rd_kafka_error_string(error));
}

static void set(rd_kafka_conf_t *conf, const char *key, const char *value) {
  char error[512];
  if (rd_kafka_conf_set(conf, key, value, error, sizeof error)) fail(error);
}

static rd_kafka_t *create(rd_kafka_type_t type, rd_kafka_conf_t *conf) {
  char error[512];
  set(conf, "bootstrap.servers", flag("address"));
  if (*flag("ca")) {
    set(conf, "security.protocol", "ssl");
    set(conf, "ssl.ca.location", flag("ca"));
  }
  if (number("batch-bytes")) set(conf, "message.max.bytes", flag("batch-bytes"));
  rd_kafka_t *client = rd_kafka_new(type, conf, error, sizeof error);
  if (!client) fail(error);
  return client;
}

static void delivered(rd_kafka_t *producer, const rd_kafka_message_t *message, void *opaque) {
  if (message->err) fail(rd_kafka_err2str(message->err));
  if (measuring) produced++;
}

static void send_record(rd_kafka_t *producer, rd_kafka_topic_t *topic, int partition, long count) {
  long key = random();
  char *value = text + count * record_bytes % TEXT_BYTES;
  while (rd_kafka_produce(topic, partition, 0, value, record_bytes, is_keyed ? &key : NULL, is_keyed * sizeof key, NULL)) {
    if (rd_kafka_last_error() != RD_KAFKA_RESP_ERR__QUEUE_FULL) fail(rd_kafka_err2str(rd_kafka_last_error()));
    rd_kafka_poll(producer, 1);
  }
}

static void commit_repeatedly(rd_kafka_t *producer, rd_kafka_topic_t *topic, int partition) {
  int records = number("transaction-records");
  check(rd_kafka_init_transactions(producer, TIMEOUT_MS));
  for (long count = 0;; count++) {
    long start = now_micros();
    check(rd_kafka_begin_transaction(producer));
    for (int i = 0; i < records; i++) send_record(producer, topic, partition, i);
    check(rd_kafka_commit_transaction(producer, TIMEOUT_MS));
    if (count == 0) ready++;
    if (measuring) {
      int index = samples++;
      if (index >= SAMPLES_MAX) fail("too many samples");
      latencies[index] = now_micros() - start;
    }
  }
}

static void send_repeatedly(rd_kafka_t *producer, rd_kafka_topic_t *topic) {
  long interval = number("rate") ? 1000000L * number("connections") / number("rate") : 0;
  send_record(producer, topic, RD_KAFKA_PARTITION_UA, 0);
  if (rd_kafka_flush(producer, TIMEOUT_MS)) fail("the first record was not delivered");
  ready++;
  long start = now_micros() + random() % (interval + 1);
  for (long count = 0;; count++) {
    long early = interval ? start + count * interval - now_micros() : 0;
    if (early > 0) usleep(early);
    send_record(producer, topic, RD_KAFKA_PARTITION_UA, count);
    if (interval || count % RECORDS_PER_POLL == 0) rd_kafka_poll(producer, 0);
  }
}

static void *produce(void *argument) {
  long index = (long)argument;
  char id[300];
  rd_kafka_conf_t *conf = rd_kafka_conf_new();
  snprintf(id, sizeof id, "%s-%ld", flag("topic"), index);
  if (number("transaction-records")) set(conf, "transactional.id", id);
  set(conf, "acks", flag("acks"));
  set(conf, "enable.idempotence", strcmp(flag("acks"), "all") ? "false" : "true");
  set(conf, "compression.type", flag("codec"));
  set(conf, "linger.ms", flag("linger-ms"));
  rd_kafka_conf_set_dr_msg_cb(conf, delivered);
  rd_kafka_t *producer = create(RD_KAFKA_PRODUCER, conf);
  rd_kafka_topic_t *topic = rd_kafka_topic_new(producer, flag("topic"), NULL);
  const struct rd_kafka_metadata *metadata;
  /* Otherwise the first record may wait a second for the topic's metadata. */
  if (rd_kafka_metadata(producer, 0, topic, &metadata, TIMEOUT_MS)) fail("no metadata");
  rd_kafka_metadata_destroy(metadata);
  if (number("transaction-records")) commit_repeatedly(producer, topic, index % number("partitions"));
  send_repeatedly(producer, topic);
  return NULL;
}

static void *consume(void *unused) {
  rd_kafka_t *consumer = create(RD_KAFKA_CONSUMER, rd_kafka_conf_new());
  rd_kafka_topic_t *topic = rd_kafka_topic_new(consumer, flag("topic"), NULL);
  rd_kafka_queue_t *queue = rd_kafka_queue_new(consumer);
  for (int partition = 0; partition < number("partitions"); partition++) {
    if (rd_kafka_consume_start_queue(topic, partition, RD_KAFKA_OFFSET_END, queue)) fail("cannot start to consume");
  }
  for (long count = 0;; count++) {
    rd_kafka_message_t *message = rd_kafka_consume_queue(queue, TIMEOUT_MS);
    if (!message || message->err) fail(message ? rd_kafka_message_errstr(message) : "no record in a minute");
    rd_kafka_message_destroy(message);
    if (count == 0) ready++;
    if (measuring) consumed++;
  }
}

int main(int count, char **arguments) {
  flags = arguments + 1;
  record_bytes = number("record-bytes");
  is_keyed = !strcmp(flag("keyed"), "True");
  text = malloc(TEXT_BYTES + record_bytes + 100);
  for (int at = 0; at < TEXT_BYTES + record_bytes;) {
    at += sprintf(text + at, "{\"customer\":%ld,\"article\":%ld,\"state\":\"ordered\"}", random() % 100000000, random() % 10000);
  }
  long threads = number("connections") + number("fan-out");
  for (long index = 0; index < threads; index++) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, index < number("connections") ? produce : consume, (void *)index)) fail("cannot start a thread");
  }
  while (ready < threads) usleep(10000);
  puts("ready");
  fflush(stdout);
  getchar();
  long start = now_micros();
  measuring = 1;
  getchar();
  measuring = 0;
  printf("{\"seconds\":%f,\"count\":%ld,", (now_micros() - start) / 1e6, (long)produced);
  printf("\"bytes\":%ld,\"consumed\":%ld,\"latencies\":[", produced * record_bytes, (long)consumed);
  const char *separator = "";
  for (int i = 0; i < samples; i++) {
    if (!latencies[i]) continue;
    printf("%s%ld", separator, (long)latencies[i]);
    separator = ",";
  }
  puts("]}");
  fflush(stdout);
  _exit(0);
}
