/* Makes a broker with one shard run the same instructions for the same requests, whatever the
 * speed of the host. bench/src/instructions/lockstep.rs sends the commands, through the loopback
 * port in BENCH_LOCKSTEP_PORT. Without that variable nothing here has an effect.
 *
 * - The broker's clock stops on command, so no timer or heartbeat fires during a count.
 * - File operations complete in the turn that submits them.
 * - The shard takes commands only when it is idle, and is held while a request is sent.
 * - Callgrind collects only on the shard's thread, and not while that waits. */

#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

/* The connection to the benchmark. Only the shard's thread has one. */
static __thread int commands = -1;

/* The value of CLOCK_BOOTTIME for all threads, or 0 while that clock runs. */
static _Atomic time_t stopped_seconds;
/* Added to the running clock, so that it continues where it stopped. */
static _Atomic time_t shift_seconds;

/* A second mapping of the shard's queues. */
static struct io_uring_params layout;
static const char *queues;
static const struct io_uring_sqe *entries;

static void require(bool holds, const char *action) {
  if (holds) return;
  fprintf(stderr, "lockstep: cannot %s: %m\n", action);
  _exit(1);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
  static int (*real)(clockid_t, struct timespec *);
  time_t stopped = stopped_seconds;
  if (clock == CLOCK_BOOTTIME && stopped) {
    *time = (struct timespec){.tv_sec = stopped};
    return 0;
  }
  if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
  int result = real(clock, time);
  if (clock == CLOCK_BOOTTIME) time->tv_sec += shift_seconds;
  return result;
}

/* Called for every new ring. */
static void lockstep_attach(int ring, const struct io_uring_params *parameters) {
  const char *port = getenv("BENCH_LOCKSTEP_PORT");
  char thread[16] = "";
  prctl(PR_GET_NAME, thread);
  if (!port || strcmp(thread, "shard-0") != 0) return;
  layout = *parameters;
  size_t queue_bytes = layout.cq_off.cqes + layout.cq_entries * sizeof(struct io_uring_cqe);
  size_t entry_bytes = layout.sq_entries * sizeof *entries;
  queues = mmap(0, queue_bytes, PROT_READ, MAP_SHARED, ring, IORING_OFF_CQ_RING);
  entries = mmap(0, entry_bytes, PROT_READ, MAP_SHARED, ring, IORING_OFF_SQES);
  require(queues != MAP_FAILED && entries != MAP_FAILED, "map the ring");
  if (commands >= 0) return;
  struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(port))};
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  commands = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
  require(connect(commands, (void *)&address, sizeof address) == 0, "connect to the benchmark");
  setsockopt(commands, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
  CALLGRIND_TOGGLE_COLLECT;
}

static unsigned position(unsigned offset) {
  return __atomic_load_n((const unsigned *)(queues + offset), __ATOMIC_ACQUIRE);
}

static unsigned completions_ready(void) {
  return position(layout.cq_off.tail) - position(layout.cq_off.head);
}

static bool has_completed(const struct io_uring_sqe *entry) {
  const struct io_uring_cqe *completions = (const void *)(queues + layout.cq_off.cqes);
  for (unsigned at = position(layout.cq_off.head); at != position(layout.cq_off.tail); at++) {
    if (completions[at % layout.cq_entries].user_data == entry->user_data) return true;
  }
  return false;
}

/* Whether only a peer or another thread can complete it. */
static bool waits_for_peer(const struct io_uring_sqe *entry) {
  switch (entry->opcode) {
    case IORING_OP_ACCEPT:
    case IORING_OP_CONNECT:
    case IORING_OP_POLL_ADD:
    case IORING_OP_RECV:
    case IORING_OP_RECVMSG:
      return true;
    case IORING_OP_READ: /* Of an eventfd. */
      return entry->len == sizeof(uint64_t);
    default:
      return false;
  }
}

/* Runs one command and echoes it. */
static void obey(system_call real) {
  char command;
  struct timespec now;
  require(read(commands, &command, 1) == 1, "read a command");
  switch (command) {
    case 'T':
      clock_gettime(CLOCK_BOOTTIME, &now);
      stopped_seconds = now.tv_sec + 1;
      break;
    case 'C':
      real(SYS_clock_gettime, CLOCK_BOOTTIME, &now);
      shift_seconds = stopped_seconds - now.tv_sec;
      stopped_seconds = 0;
      break;
    case 'Z':
      CALLGRIND_ZERO_STATS;
      break;
    case 'D':
      CALLGRIND_DUMP_STATS;
      break;
  }
  require(write(commands, &command, 1) == 1, "acknowledge a command");
  if (command == 'H') require(read(commands, &command, 1) == 1, "read the release");
}

static long broker_nanoseconds(void) {
  struct timespec now;
  clock_gettime(CLOCK_BOOTTIME, &now);
  return nanoseconds_of(&now);
}

/* The shard's io_uring_enter. Its timeout is measured on the broker's clock. */
static long lockstep_enter(system_call real, long ring, unsigned submissions, unsigned wanted,
                           const struct io_uring_getevents_arg *asked) {
  const long flags = IORING_ENTER_GETEVENTS;
  long deadline = broker_nanoseconds() + nanoseconds_of((const void *)(uintptr_t)asked->ts);
  unsigned first = position(layout.sq_off.head);
  long submitted = real(SYS_io_uring_enter, ring, (long)submissions, 0L, flags, 0L, 0L);
  for (unsigned index = 0; stopped_seconds && index < submitted; index++) {
    const struct io_uring_sqe *entry = &entries[(first + index) % layout.sq_entries];
    while (!waits_for_peer(entry) && !has_completed(entry)) {
      real(SYS_io_uring_enter, ring, 0L, completions_ready() + 1L, flags, 0L, 0L);
    }
  }
  while (submitted >= 0 && completions_ready() < wanted && broker_nanoseconds() < deadline) {
    struct pollfd events[] = {{.fd = ring, .events = POLLIN}, {.fd = commands, .events = POLLIN}};
    ppoll(events, 2, &(struct timespec){0, SLEEP_NANOSECONDS}, 0);
    if (!events[0].revents && events[1].revents) obey(real);
    real(SYS_io_uring_enter, ring, 0L, 0L, flags, 0L, 0L);
  }
  return submitted;
}
