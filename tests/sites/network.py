"""Joins one network namespace for each site through a router in user space, which delays, drops and captures packets.

Site N has the addresses 10.45.N.0/24. The test itself is number 0, and reaches every site without delay or cuts.
"""

import fcntl
import heapq
import multiprocessing
import os
import select
import struct
import time

from dev.testbed import run

SITES = ["east", "west", "north"]
SLOW_DELAY_S = 0.3
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000
PCAP_HEADER = struct.pack("=IHHiIII", 0xA1B2C3D4, 2, 4, 0, 0, 65535, 101)


def address(site, host):
    return f"10.45.{SITES.index(site) + 1}.{host}"


class Network:
    def __init__(self, capture, round_trip_ms):
        self.capture, self.delay_s = capture, round_trip_ms / 2000
        self.cut_number = multiprocessing.RawValue("i", 0)
        self.slow_number = multiprocessing.RawValue("i", 0)
        self.devices = [attach(number, site) for number, site in enumerate([None, *SITES])]
        # A thread would compete with the clients for the interpreter's lock.
        multiprocessing.get_context("fork").Process(target=self.route, daemon=True).start()

    def cut(self, site):
        """Silently drops the packets between this site and the others."""
        self.cut_number.value = SITES.index(site) + 1

    def slow(self, site):
        self.slow_number.value = SITES.index(site) + 1

    def heal(self):
        self.cut_number.value = self.slow_number.value = 0

    def route(self):
        delayed, capture = [], self.capture.open("wb", buffering=0)
        capture.write(PCAP_HEADER)
        while True:
            wait_s = max(0, delayed[0][0] - time.monotonic()) if delayed else None
            for device in select.select(self.devices, [], [], wait_s)[0]:
                packet = os.read(device, 65535)
                source, target = self.devices.index(device), packet[18]
                if packet[0] >> 4 != 4 or target >= len(self.devices):
                    continue
                if 0 in (source, target):
                    os.write(self.devices[target], packet)
                elif self.cut_number.value not in (source, target):
                    seconds, micros = divmod(time.time_ns() // 1000, 10**6)
                    capture.write(struct.pack("=IIII", seconds, micros, len(packet), len(packet)) + packet)
                    delay_s = SLOW_DELAY_S if self.slow_number.value in (source, target) else self.delay_s
                    heapq.heappush(delayed, (time.monotonic() + delay_s, self.devices[target], packet))
            while delayed and delayed[0][0] <= time.monotonic():
                os.write(*heapq.heappop(delayed)[1:])


def attach(number, site):
    """Creates a site's namespace, and returns the router's end of its only link."""
    name, device = f"wan{number}", os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    if site:
        run("ip", "netns", "add", site)
        run("ip", "link", "set", name, "netns", site)
    lines = ["link set lo up", f"link set {name} up"]
    lines += [f"addr add 10.45.{number}.{host}/16 dev {name}" for host in range(1, 7)]
    run("ip", *(["-n", site] if site else []), "-batch", "-", stdin="\n".join(lines))
    return device
