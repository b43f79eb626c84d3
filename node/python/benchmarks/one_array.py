"""The programs of array.sh: `send MEGABYTES RECEIVERS` and `receive`. Each prints a checksum and its peak memory in MB."""

import resource
import sys
import time
import zlib

import banyan

PART_BYTES = 256 * 1024


def report(array: bytearray, *more: object) -> None:
    print(zlib.crc32(array), resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024 // 10**6, *more, flush=True)


def send(megabytes: int, receivers: int) -> None:
    array = bytearray(range(250)) * (4000 * megabytes)
    array[::1000] = zlib.crc32(array).to_bytes(4) * (250 * megabytes)
    with banyan.Node() as node:
        began = time.monotonic()
        with node.publish("array", receivers=receivers) as publisher:
            publisher.send(str(len(array)))
            for at in range(0, len(array), PART_BYTES):
                publisher.send(memoryview(array)[at : at + PART_BYTES])
        report(array, f"{time.monotonic() - began:.1f}")


def receive() -> None:
    with banyan.Node() as node, node.follow("array") as parts:
        array, at = bytearray(int(next(parts).text)), 0
        while at < len(array):
            part = next(parts).payload
            array[at : at + len(part)] = part
            at += len(part)
        report(array)
        # Its node confirms the publication only while it is followed.
        next(parts)


if __name__ == "__main__":
    send(*map(int, sys.argv[2:])) if sys.argv[1] == "send" else receive()
