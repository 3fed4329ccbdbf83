/* When preloaded, lookups of names that start with "silent." never return, and those with "slow." take two seconds. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
  while (name && !strncmp(name, "silent.", 7)) pause();
  /* Slower than a connection attempt may take. */
  if (name && !strncmp(name, "slow.", 5)) {
    sleep(2);
    name = "127.0.0.1";
  }
  __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
  return real(name, service, hints, found);
}
