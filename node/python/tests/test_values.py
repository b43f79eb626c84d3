"""Values that are larger than an object."""

import random
import signal
import threading

import banyan
import pytest
from lab import FULL, PATIENCE_S, Mesh, example, until

MIB = 2**20


def test_a_reader_gets_whole_values_and_the_newest_if_it_is_late(mesh: Mesh, rng: random.Random) -> None:
    a, b, c = mesh.add("a"), mesh.add("b"), mesh.add("c")
    values = [rng.randbytes(size) for size in (0, 7, MIB // 2 - 4, 40 * MIB, 40 * MIB + 1)]
    with banyan.Node(a.url, token=FULL) as writer, banyan.Node(b.socket) as node:
        prompt, slow = (node.follow_values("w", timeout=PATIENCE_S) for _ in range(2))
        for value in values:
            writer.publish_value("w", value)
            assert (got := next(prompt)).payload == value
        assert next(slow) == got
        with pytest.raises(banyan.Timeout):
            slow.next(timeout=0.1)
    for late in (a, b, c):
        with banyan.Node(late.socket) as node:
            assert node.follow_values("w").next(PATIENCE_S) == got


def test_a_value_that_breaks_off_is_never_delivered(mesh: Mesh, rng: random.Random) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    value = rng.randbytes(60 * MIB)

    def is_live() -> bool:
        return any(track["state"] == "live" for track in a.call("GET", "/v1/tracks")["tracks"])

    def is_under_way() -> bool:
        return any((track.get("here") or {}).get("ring_next", 0) > 2 for track in a.call("GET", "/v1/tracks")["tracks"])

    with banyan.Node(a.socket) as writer, banyan.Node(b.socket) as node, node.follow_values("w") as values:
        # A publisher that dies before its first object leaves a gap that concerns no value.
        client = a.connect()
        client.request("PUT", "/v1/tracks/w/publish?framing=lines&mode=reliable", b"", {"Content-Length": "99"})
        until("it has begun", is_live)
        client.close()
        until("the node has noticed", lambda: not is_live())
        publishing = threading.Thread(target=writer.publish_value, args=("w", value))
        publishing.start()
        until("it is under way", is_under_way)
        a.restart(kill=True)
        assert values.next(PATIENCE_S).payload == value
        publishing.join()


def test_a_value_that_has_timed_out_does_not_stand_in_the_way_of_the_next(mesh: Mesh) -> None:
    with banyan.Node(mesh.add("a").socket) as node, node.follow_values("w") as values:
        # Nobody reads this, so the node stops reading the value, and does not see its connection end.
        with node.follow("w"), pytest.raises(banyan.Timeout):
            node.publish_value("w", bytes(300 * MIB), timeout=0.5)
        node.publish_value("w", "next", timeout=PATIENCE_S)
        assert values.next(PATIENCE_S).text == "next"


def test_a_late_reader_gets_the_last_whole_value_after_an_interrupted_one(mesh: Mesh) -> None:
    a, b, c = mesh.add("a"), mesh.add("b"), mesh.add("c")
    with banyan.Node(a.socket) as writer, banyan.Node(b.socket) as node, node.follow_values("w") as values:
        for number in (1, 2):
            writer.publish_value("w", bytes([number]) * 32 * MIB)
            assert values.next(PATIENCE_S).payload[0] == number
        b.halt()
        with pytest.raises(banyan.Timeout, match="on its way to b"):
            writer.publish_value("w", bytes([3]) * 32 * MIB, timeout=1)
        b.process.send_signal(signal.SIGCONT)
        for late in (a, c):
            with banyan.Node(late.socket) as reader, reader.follow_values("w") as stream:
                assert stream.next(PATIENCE_S).payload == bytes([2]) * 32 * MIB


def test_a_track_of_objects_is_named_as_such(mesh: Mesh) -> None:
    with banyan.Node(mesh.add("a").socket) as node, node.publish("t") as publisher, node.follow_values("t") as values:
        publisher.send("1")
        with pytest.raises(banyan.Error, match=r"follow\(\)"):
            values.next(PATIENCE_S)
        with pytest.raises(banyan.Error, match="publish_value"):
            publisher.send(bytes(16 * MIB + 1))


def test_the_training_loop_of_the_guide_reaches_a_late_worker(mesh: Mesh) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    assert mesh.python(example("train.py"), a).communicate(timeout=PATIENCE_S)[0] == ""
    worker = mesh.python(example("worker.py"), b)
    assert worker.stdout and worker.stdout.readline() == "10000000 weights of 3.0\n"
