"""No call outlasts its timeout, whatever has happened to the node."""

import asyncio
import contextlib
import signal
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import banyan
import pytest
from lab import FULL, PATIENCE_S, Mesh, until

LIMIT_S = 2.0


def flood(write: Callable[[], object]) -> None:
    while True:
        write()


def prepared_calls(url: str, limit: str, clients: list[banyan.Node]) -> dict[str, Callable[[], object]]:
    """Every blocking call, each on a client of its own that has reached the node. `limit` is `timeout` or `patience`."""
    timed: dict[str, Any] = {"timeout": LIMIT_S} if limit == "timeout" else {}

    def client() -> banyan.Node:
        clients.append(node := banyan.Node(url, token=FULL, patience=None if timed else LIMIT_S))
        return node

    def used() -> banyan.Node:
        (node := client()).put("t", "first")
        return node

    def put_then(node: banyan.Node, call: str) -> None:
        node.put("t", "queued", timeout=0)
        getattr(node, call)(**timed)

    async def in_asyncio() -> None:
        async with banyan.AsyncNode(url, token=FULL, patience=None if timed else LIMIT_S) as node:
            await anext(node.listen("quiet", **timed))

    flooded, flushed, closed = used(), used(), used()
    messages, objects, values = client().listen("quiet"), client().follow("quiet"), client().follow_values("quiet")
    sending, ending = client().publish(f"{limit}1"), client().publish(f"{limit}2")
    calls: dict[str, Callable[[], object]] = {
        "a first put": lambda: client().put("t", "1", **timed),
        "put with wait": lambda: client().put("t", "1", wait=1, **timed),
        "put to a full queue": lambda: flood(lambda: flooded.put("t", bytes(2**20), **timed)),
        "flush": lambda: put_then(flushed, "flush"),
        "close": lambda: put_then(closed, "close"),
        "ask": lambda: client().ask("q", **timed),
        "publish": lambda: client().publish("t", **timed),
        "publish with receivers": lambda: client().publish("t", receivers=1, **timed),
        "send to a full queue": lambda: flood(lambda: sending.send(bytes(2**20), **timed)),
        "a publisher's close": lambda: ending.close(**timed),
        "publish_value": lambda: client().publish_value("v", b"1", **timed),
        "listen": lambda: client().listen("t", **timed),
        "follow": lambda: client().follow("t", **timed),
        "follow_values": lambda: client().follow_values("t", **timed),
        "the next message": lambda: messages.next(**timed),
        "the next object": lambda: objects.next(**timed),
        "the next value": lambda: values.next(**timed),
        "send": lambda: client().send(".", **timed),
        "wait_for_transfer": lambda: client().wait_for_transfer("t", **timed),
        "asyncio": lambda: asyncio.run(in_asyncio()),
    }
    return calls if timed else calls | {"answer": lambda: client().answer("q", lambda _: None)}


@pytest.mark.parametrize("state", ["absent", "frozen", "unreachable"])
def test_every_call_ends_after_its_limit(mesh: Mesh, state: str) -> None:
    a = mesh.add("a")
    clients: list[banyan.Node] = []
    limits = ("timeout", "patience")
    calls = {
        (name, limit): call
        for limit in limits
        for name, call in prepared_calls(
            f"http://127.0.0.1:{a.port}" if state == "unreachable" else a.url, limit, clients
        ).items()
    }

    def took_s(call: Callable[[], object]) -> float:
        began = time.monotonic()
        with pytest.raises((banyan.Timeout, banyan.Unreachable)):
            call()
        return time.monotonic() - began

    with contextlib.ExitStack() as stack:
        if state == "frozen":
            a.halt()
        else:
            a.process.kill()
            a.process.wait()
        if state == "unreachable":
            # The system drops the packets for a port whose backlog is full.
            stack.enter_context(socket.create_server(("127.0.0.1", a.port), backlog=0))
            for _ in range(2):
                (filler := stack.enter_context(socket.socket())).setblocking(False)
                filler.connect_ex(("127.0.0.1", a.port))
        with ThreadPoolExecutor(len(calls)) as pool:
            times = dict(zip(calls, pool.map(took_s, calls.values()), strict=True))
    print(*(f"{took:.2f} s: {name}, by {limit}" for (name, limit), took in times.items()), sep="\n")
    # The node never comes back, so only a limit has ended these calls.
    assert {call: took for call, took in times.items() if took < LIMIT_S / 2} == {}
    for node in clients:
        with contextlib.suppress(banyan.Error):
            node.close(timeout=0)


def test_a_read_that_times_out_or_is_cancelled_loses_nothing(mesh: Mesh) -> None:
    a = mesh.add("a")

    async def poll(node: banyan.AsyncNode) -> list[int]:
        heard: list[int] = []
        messages = node.listen("t")
        writer.start()
        while len(heard) < 300:
            with contextlib.suppress(TimeoutError):
                heard.append(
                    int((await asyncio.wait_for(messages.next(timeout=0), 0.0005 * (1 + len(heard) % 40))).text)
                )
        return heard

    def write() -> None:
        for number in range(300):
            node.put("t", str(number))
            time.sleep(0.02 * (number % 30 == 0))

    with banyan.Node(a.socket) as node, node.listen("t", timeout=0.05) as messages:
        with pytest.raises(banyan.Timeout) as late:
            next(messages)
        assert not isinstance(late.value, banyan.Unreachable)
        writer = threading.Thread(target=write)
        assert asyncio.run(poll(banyan.AsyncNode(a.socket))) == list(range(300))
        writer.join()
        assert messages.next(timeout=PATIENCE_S).text == "0"


def test_a_stream_has_all_that_follows_the_call(mesh: Mesh) -> None:
    a = mesh.add("a")

    async def main() -> None:
        async with banyan.AsyncNode(a.socket) as reader:
            for number in map(str, range(20)):
                streams = reader.listen("t"), reader.follow("t")
                plain = node.listen("t"), node.follow("t")
                node.put("t", number)
                publisher.send(number)
                assert [(await stream.next(PATIENCE_S)).text for stream in streams] == [number] * 2
                assert [stream.next(PATIENCE_S).text for stream in plain] == [number] * 2

    with banyan.Node(a.socket) as node, node.publish("t") as publisher:
        asyncio.run(main())


def test_a_question_whose_asker_has_given_up_does_not_reach_the_handler(mesh: Mesh) -> None:
    a = mesh.add("a")
    handled: list[str] = []
    is_free = threading.Event()

    def handle(question: banyan.Question) -> None:
        handled.append(question.text)
        if question.text == "slow":
            is_free.wait()

    with banyan.Node(a.socket) as node, ThreadPoolExecutor(12) as pool:
        pool.submit(node.answer, "q", handle)
        try:
            until("it answers", lambda: node.ask("q", "first", to="a")[0].ok)
            slow = pool.submit(node.ask, "q", "slow", timeout=PATIENCE_S)
            until("it is busy", lambda: "slow" in handled)
            assert {each[0].outcome for each in pool.map(lambda _: node.ask("q", "late", timeout=0.3), range(10))} == {
                "timeout"
            }
            a.halt()
            with pytest.raises(banyan.Timeout):
                node.ask("q", "to a node that hangs", timeout=0.3)
            a.process.send_signal(signal.SIGCONT)
            is_free.set()
            assert slow.result()[0].ok and node.ask("q", "last", timeout=PATIENCE_S)[0].ok
        finally:
            is_free.set()
            node.close()
    assert handled == ["first", "slow", "last"]
