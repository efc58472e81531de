"""Delays and limits the frames between two new TAP devices, `slow` and `far`, because a kernel may lack netem.

Arguments: the round trip in milliseconds, and the rate in Mbit/s.
"""

import asyncio
import contextlib
import fcntl
import os
import struct
import sys

TUNSETIFF = 0x400454CA
TAP_WITHOUT_HEADERS = 0x1002
LONGEST_QUEUE = 0.3


def open_tap(name: bytes) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name, TAP_WITHOUT_HEADERS))
    return device


def deliver(device: int, frame: bytes) -> None:
    # The device may not be up yet.
    with contextlib.suppress(OSError):
        os.write(device, frame)


def relay(loop: asyncio.AbstractEventLoop, source: int, sink: int, delay: float, rate: float) -> None:
    busy_until = 0.0

    def forward() -> None:
        nonlocal busy_until
        try:
            frame = os.read(source, 2048)
        except OSError:
            # The device has gone with its namespace.
            loop.stop()
            return

        if busy_until < loop.time() + LONGEST_QUEUE:
            busy_until = max(busy_until, loop.time()) + len(frame) / rate
            loop.call_at(busy_until + delay, deliver, sink, frame)

    loop.add_reader(source, forward)


def main() -> None:
    delay = float(sys.argv[1]) / 2000
    rate = float(sys.argv[2]) * 1e6 / 8
    slow = open_tap(b"slow")
    far = open_tap(b"far")

    loop = asyncio.new_event_loop()
    relay(loop, slow, far, delay, rate)
    relay(loop, far, slow, delay, rate)
    loop.run_forever()


main()
