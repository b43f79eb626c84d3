"""Every object and message comes once, while nodes and programs are killed."""

import contextlib
import itertools
import os
import random
import sqlite3
import sys
import threading
import time

import banyan
import pytest
from lab import FULL, Mesh, example, until

KILLS = int(os.environ.get("BANYAN_KILLS") or 4)


def test_the_publisher_and_the_consumer_of_the_guide_outlive_drawn_kills(mesh: Mesh, rng: random.Random) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    programs = [example("publisher.py"), example("consumer.py")]
    assert all(len(program.splitlines()) <= 7 for program in programs)
    by_token = {"BANYAN_URL": a.url, "BANYAN_TOKEN": FULL} if rng.random() < 0.5 else {}
    publisher = mesh.run([sys.executable, "-c", programs[0]], a.environment | by_token)
    consumer = mesh.run([sys.executable, "-c", programs[1]], b.environment)
    numbers, is_done = itertools.count(), threading.Event()

    def write() -> None:
        assert publisher.stdin
        with publisher.stdin:
            while not is_done.wait(0.02):
                print(next(numbers), file=publisher.stdin, flush=True)

    def stored() -> list[int]:
        assert consumer.poll() is None and not publisher.poll()
        with contextlib.closing(sqlite3.connect(mesh.folder / "prices.db", timeout=0.05)) as db:
            with contextlib.suppress(sqlite3.OperationalError):
                return [int(price) for (price,) in db.execute("select price from prices order by rowid")]
        return []

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    until("the first price is stored", stored)
    victims = ["a", "b", "consumer"]
    victims += rng.choices([*victims, "both"], k=max(KILLS - 3, 0))
    rng.shuffle(victims)
    for victim in victims:
        time.sleep(rng.random())
        is_kill = rng.random() < 0.75
        print(victim, "is killed" if is_kill else "is stopped")
        if victim == "consumer":
            consumer.kill()
            consumer = mesh.run([sys.executable, "-c", programs[1]], b.environment)
        elif victim == "both":
            a.restart(kill=True, meanwhile=lambda: b.restart(kill=True))
        else:
            (a if victim == "a" else b).restart(is_kill)
    is_done.set()
    writer.join()
    count = next(numbers)
    until("the last price is stored", lambda: count - 1 in stored())
    until("each is stored once", lambda: stored() == list(range(count)))
    assert publisher.wait(90) == 0


def test_a_listener_gets_each_message_and_last_value_once(mesh: Mesh, rng: random.Random) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    with banyan.Node(a.socket) as writer, banyan.Node(b.socket) as reader:
        with reader.listen("t/#") as first:
            writer.put("t/old", "old", retain=True, wait=1, timeout=60)
            assert next(first).text == "old"
        numbers = itertools.count()
        written: list[str] = []

        def write() -> None:
            for _ in range(rng.randrange(1, 300)):
                written.append(str(next(numbers)))
                writer.put(f"t/{rng.randrange(3)}", written[-1], retain=rng.random() < 0.2)
            writer.flush()

        with reader.listen("t/#") as messages:
            assert next(messages).text == "old"
            heard: list[str] = []
            for _ in range(KILLS // 2):
                write()
                heard += [
                    message.text for message in itertools.islice(messages, rng.randint(1, len(written) - len(heard)))
                ]
                b.restart(kill=rng.random() < 0.5, meanwhile=write)
            writer.put("t/end", "end")
            heard += itertools.takewhile(lambda text: text != "end", (message.text for message in messages))
        assert heard == written


@pytest.mark.parametrize("cuts_both", [False, True])
def test_a_supervised_listener_goes_on_after_a_power_cut(mesh: Mesh, cuts_both: bool) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    file = mesh.folder / "position"
    with banyan.Node(a.socket) as writer, banyan.Node(b.socket) as reader:
        with reader.listen("t", position_file=file) as messages:
            writer.put("t", "before", wait=1, timeout=60)
            assert next(messages).text == "before"
        a.restart(kill=True, meanwhile=lambda: b.restart(kill=True) if cuts_both else None)
        b.wait("peers=1")
        raised = 0
        for text in map(str, range(3)):
            writer.put("t", text, wait=0)
            while True:
                try:
                    with reader.listen("t", position_file=file) as messages:
                        assert next(messages).text == text
                    break
                except banyan.Gap as gap:
                    raised += 1
                    assert raised == 1 and not gap.doubt


def test_a_client_that_cannot_read_while_it_writes_resumes_its_publication(mesh: Mesh) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    path = f"/v1/tracks/t/publish?framing=lines&keep=10m&resume={time.time_ns() // 1000}"
    with banyan.Node(b.socket) as node, node.follow("t", start="oldest") as objects:
        client = a.connect()
        client.request("PUT", f"{path}&replay=0:0&age=1ms", b"one\n", {"Content-Length": "100"})
        assert next(objects).text == "one"
        a.restart(kill=True)
        client = a.connect()
        client.request("PUT", f"{path}&replay=0:1&age=2s", b"one\ntwo\n")
        assert b"banyan.published" in client.getresponse().read()
        assert next(objects).text == "two"
