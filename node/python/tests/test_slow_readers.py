"""A slow reader of a live track skips, whatever the size of the objects."""

import json
import random
import struct
import threading
import time
from collections.abc import Iterator

import banyan
from lab import READ_ONLY, Mesh, Process


def raw_ids(node: Process, route: str) -> Iterator[int]:
    client = node.connect()
    client.request("GET", f"/v1/tracks/pose/{route}")
    response = client.getresponse()
    while True:
        number, length = struct.unpack(">QI", response.read(12))
        response.read(length)
        if number != 2**64 - 1:
            yield number


def event_ids(node: Process) -> Iterator[int]:
    client = node.connect()
    client.request("GET", "/v1/tracks/pose/follow", headers={"Accept": "text/event-stream"})
    for line in client.getresponse():
        if line.startswith(b'data: {"schema":"banyan.object/'):
            yield json.loads(line[6:])["data"]["id"]


def test_each_kind_of_slow_reader_skips_long_before_its_buffers_are_full(mesh: Mesh, rng: random.Random) -> None:
    a = mesh.add("a", "--max-delay", "500ms")
    size, is_done = rng.randrange(rng.choice([200, 5000, 100_000])), threading.Event()
    gaps: list[banyan.Gap] = []
    read: dict[str, list[int]] = {}

    def read_slowly(name: str, ids: Iterator[int]) -> None:
        got = [next(ids)]
        while got[-1] - got[0] == len(got) - 1 and len(got) < 100:
            time.sleep(0.2)
            got.append(next(ids))
        read[name] = got

    def publish(publisher: banyan.Publisher) -> None:
        while not is_done.wait(0.02):
            publisher.send(b"x" * size)

    with (
        banyan.Node(a.socket) as node,
        banyan.Node(a.url, token=READ_ONLY) as remote,
        node.publish("pose", mode="live") as publisher,
    ):
        readers = {
            "subscribe": raw_ids(a, "subscribe?framing=length"),
            "follow": raw_ids(a, "follow"),
            "events": event_ids(a),
            "the package over TCP": (each.id for each in remote.follow("pose", on_gap=gaps.append)),
        }
        threads = [threading.Thread(target=read_slowly, args=reader) for reader in readers.items()]
        source = threading.Thread(target=publish, args=(publisher,))
        for thread in [source, *threads]:
            thread.start()
        for thread in threads:
            thread.join()
        is_done.set()
        source.join()
    assert read.keys() == readers.keys()
    for name, got in read.items():
        assert got[-1] > got[-2] + 1, f"{name} has not skipped objects of {size} bytes"
    got = read["the package over TCP"]
    assert [gap.count for gap in gaps] == [got[-1] - got[-2] - 1]
