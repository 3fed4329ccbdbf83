/* Transactional librdkafka producers, one thread each. The arguments and the output are described in transactional.py. */

#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum { TIMEOUT_MS = 60000, SAMPLES_MAX = 1 << 22 };

static const char *bootstrap, *topic;
static int partitions, records, record_bytes;
static atomic_bool measuring;
static atomic_int initialized, samples;
static atomic_long latencies[SAMPLES_MAX];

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

static void delivered(rd_kafka_t *producer, const rd_kafka_message_t *message, void *opaque) {
  if (message->err) fail(rd_kafka_err2str(message->err));
}

static rd_kafka_t *create_producer(long number) {
  char id[128], error[512];
  snprintf(id, sizeof id, "%s-%ld", topic, number);
  const char *settings[][2] = {{"bootstrap.servers", bootstrap}, {"transactional.id", id}};
  rd_kafka_conf_t *conf = rd_kafka_conf_new();
  for (size_t i = 0; i < sizeof settings / sizeof *settings; i++) {
    if (rd_kafka_conf_set(conf, settings[i][0], settings[i][1], error, sizeof error)) fail(error);
  }
  rd_kafka_conf_set_dr_msg_cb(conf, delivered);
  rd_kafka_t *producer = rd_kafka_new(RD_KAFKA_PRODUCER, conf, error, sizeof error);
  if (!producer) fail(error);
  return producer;
}

static void *produce(void *argument) {
  long number = (long)argument;
  rd_kafka_t *producer = create_producer(number);
  rd_kafka_topic_t *handle = rd_kafka_topic_new(producer, topic, NULL);
  const struct rd_kafka_metadata *metadata;
  char *value = calloc(record_bytes, 1);
  check(rd_kafka_init_transactions(producer, TIMEOUT_MS));
  /* Otherwise the first transaction may wait a second for the topic's metadata. */
  if (rd_kafka_metadata(producer, 0, handle, &metadata, TIMEOUT_MS)) fail("no metadata");
  rd_kafka_metadata_destroy(metadata);
  for (long count = 0;; count++) {
    long start = now_micros();
    check(rd_kafka_begin_transaction(producer));
    for (int i = 0; i < records; i++) {
      if (rd_kafka_produce(handle, number % partitions, 0, value, record_bytes, NULL, 0, NULL)) fail(rd_kafka_err2str(rd_kafka_last_error()));
    }
    check(rd_kafka_commit_transaction(producer, TIMEOUT_MS));
    if (count == 0) initialized++;
    if (measuring) {
      int index = samples++;
      if (index >= SAMPLES_MAX) fail("too many samples");
      latencies[index] = now_micros() - start;
    }
  }
}

int main(int count, char **arguments) {
  if (count != 7) fail("usage: producers BOOTSTRAP TOPIC PARTITIONS PRODUCERS RECORDS RECORD_BYTES");
  bootstrap = arguments[1], topic = arguments[2];
  partitions = atoi(arguments[3]), records = atoi(arguments[5]), record_bytes = atoi(arguments[6]);
  long producers = atol(arguments[4]);
  for (long number = 0; number < producers; number++) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, produce, (void *)number)) fail("cannot start a thread");
  }
  while (initialized < producers) usleep(10000);
  puts("ready");
  fflush(stdout);
  getchar();
  measuring = 1;
  getchar();
  measuring = 0;
  for (int i = 0, end = samples; i < end; i++) {
    if (latencies[i]) printf("%ld\n", (long)latencies[i]);
  }
  fflush(stdout);
  _exit(0);
}
