"""Carries frames between two links, each of them so much later than it came, in order: delay.py LINK LINK MILLISECONDS [SOURCE]...

What netem does where a kernel has it. A delay is up to half longer, anew for each frame. With sources, which are IPv4 addresses, only
their packets are delayed, by a tenth more or less."""

import collections
import random
import select
import socket
import sys
import time

# Of linux/if_packet.h: with each frame comes what its sender left to the link to do, checksums and cutting it up.
SOL_PACKET, PACKET_VNET_HDR, PACKET_OUTGOING = 263, 15, 4
ALL_PROTOCOLS = 3
FRAME_BYTES_MAX = 1 << 17
# A frame begins with a virtio header of 10 bytes.
ETHER_TYPE, IPV4_SOURCE = slice(22, 24), slice(36, 40)
IPV4 = b"\x08\x00"


def link(name):
    opened = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL_PROTOCOLS))
    opened.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    opened.bind((name, 0))
    return opened


def send(to, frame):
    try:
        to.send(frame)
    except OSError:
        # A link that is full or gone loses frames.
        pass


def carry(links, seconds, sources):
    jitter = (0.9, 1.1) if sources else (1, 1.5)
    waiting = {links[1]: collections.deque(), links[0]: collections.deque()}
    other = dict(zip(links, reversed(links)))
    while True:
        due = [queue[0][0] for queue in waiting.values() if queue]
        for one in select.select(links, [], [], max(0, min(due) - time.monotonic()) if due else None)[0]:
            frame, address = one.recvfrom(FRAME_BYTES_MAX)
            if address[2] == PACKET_OUTGOING:
                continue
            if sources and (frame[ETHER_TYPE] != IPV4 or frame[IPV4_SOURCE] not in sources):
                send(other[one], frame)
            else:
                waiting[other[one]].append((time.monotonic() + seconds * random.uniform(*jitter), frame))
        for one, queue in waiting.items():
            while queue and queue[0][0] <= time.monotonic():
                send(one, queue.popleft()[1])


if __name__ == "__main__":
    both = [link(sys.argv[1]), link(sys.argv[2])]
    print("ready", flush=True)
    carry(both, float(sys.argv[3]) / 1000, set(map(socket.inet_aton, sys.argv[4:])))
