/* When preloaded, lookups of names that start with "silent." never return, and those with "slow." take two seconds.

   "host.ADDRESS.test" resolves to that IPv4 address, unless $SLOW_DNS_STATE is a symbolic link. The times are glibc's defaults:
   a link to "slow" adds the 5 s that a dead first name server costs, and with a link to "dead" the lookup fails after 10 s. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
  while (name && !strncmp(name, "silent.", 7)) pause();
  /* Slower than a connection attempt may take. */
  if (name && !strncmp(name, "slow.", 5)) {
    sleep(2);
    name = "127.0.0.1";
  }
  char address[16] = "", state[8] = "";
  size_t length = name ? strlen(name) : 0;
  if (length > 10 && length < 10 + sizeof address && !strncmp(name, "host.", 5) && !strcmp(name + length - 5, ".test")) {
    const char *link = getenv("SLOW_DNS_STATE");
    if (link && readlink(link, state, sizeof state - 1) > 0) sleep(5);
    if (!strcmp(state, "dead")) {
      sleep(5);
      return EAI_AGAIN;
    }
    name = memcpy(address, name + 5, length - 10);
  }
  __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
  return real(name, service, hints, found);
}
