"""What programmers write at their first try: it works, or the error says what does."""

import math
import random
import signal
import subprocess
import sys
from collections.abc import Callable
from datetime import timedelta
from typing import Any

import banyan
import pytest
from banyan import _address
from banyan._durations import to_seconds
from lab import ENVIRONMENT, FULL, READ_ONLY, Mesh, until


def run(script: str, environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    words = [sys.executable, "-c", f"import asyncio, atexit, banyan\n{script}"]
    return subprocess.run(words, env=environment, capture_output=True, text=True, timeout=90)


def test_a_script_without_with_sends_each_message_once_before_it_ends(mesh: Mesh, rng: random.Random) -> None:
    a = mesh.add("a")
    (mesh.folder / "banyan").mkdir()
    (mesh.folder / "banyan/lab.sock").symlink_to(a.socket)
    by_socket = ENVIRONMENT | {"XDG_RUNTIME_DIR": str(mesh.folder), "BANYAN_MESH": "lab"}
    by_name = ENVIRONMENT | {"BANYAN_URL": f"localhost:{a.port}", "BANYAN_TOKEN": FULL}
    count = rng.choice([2, 30, 3000])
    plain = f"node = banyan.Node()\nfor n in range({count}): node.put('plain', str(n))"
    awaited = f"node = banyan.AsyncNode()\nasync def main():\n for n in range({count}): await node.put('async', str(n))"
    late = "node = banyan.Node()\natexit.register(node.put, 'late', '0')"
    for script, environment in ((plain, by_socket), (f"{awaited}\nasyncio.run(main())", by_socket), (late, by_name)):
        ended = run(script, environment)
        assert (ended.returncode, ended.stderr) == (0, "")
    with banyan.Node(a.socket) as node:
        for topic, sent in (("plain", count), ("async", count), ("late", 1)):
            assert [int(message.text) for message in node.listen(topic, since="10m", once=True)] == list(range(sent))

    for script, environment, said in (
        ("banyan.Node().put('a/#', '1')", by_socket, "banyan.Error: "),
        ("asyncio.run(banyan.AsyncNode().put('a', '1'))", by_name | {"BANYAN_TOKEN": READ_ONLY}, "read-only"),
    ):
        ended = run(script, environment)
        assert ended.returncode == 1 and said in ended.stderr


def test_the_wait_for_a_node_says_where_it_looks_and_what_to_do(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for name in ("BANYAN_URL", "BANYAN_SOCKET"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(mesh.folder))
    monkeypatch.setenv("BANYAN_MESH", "a")
    monkeypatch.setattr(_address, "SERVICE_FOLDER", str(mesh.folder))
    with banyan.Node(patience="200ms") as node:
        with pytest.raises(banyan.Unreachable):
            node.put("a", "1")
        assert f"at {mesh.folder}/banyan/a.sock or {mesh.folder}/a.sock" in caplog.text
        assert "--socket-group" in caplog.text
        mesh.add("a")
        node.put("a", "1")
    for address in ("nats://localhost:4222", "mqtt://localhost", "http://", "http://localhost:7070/?token=1"):
        with pytest.raises(ValueError, match="http://HOST:PORT"):
            banyan.Node(address)


def test_one_ctrl_c_ends_the_wait_for_a_node(mesh: Mesh) -> None:
    script = (
        "import banyan, signal, sys; signal.signal(signal.SIGINT, signal.default_int_handler); sys.stderr = sys.stdout"
    )
    program = mesh.run([sys.executable, "-c", f"{script}; banyan.Node('none.sock').put('a', '1')"], ENVIRONMENT)
    assert program.stdout and "waiting for the node" in program.stdout.readline()
    program.send_signal(signal.SIGINT)
    assert program.wait(90) == -signal.SIGINT


def test_every_time_is_seconds_a_timedelta_or_text(mesh: Mesh) -> None:
    times: list[banyan.Duration] = [5400, "5400", "90m", "1.5h", "1h30m", "90 minutes", timedelta(hours=1.5)]
    assert {to_seconds(time) for time in times} == {5400}
    for wrong in (-1, math.nan, "", "soon", "10 months", "10m5", "-5s"):
        with pytest.raises(ValueError, match="not a duration"):
            to_seconds(wrong)
    with banyan.Node(mesh.add("a").socket) as node:
        node.put("a", "1", wait=0, timeout=math.inf)
        for time in times:
            assert [message.text for message in node.listen("a", since=time, once=True)] == ["1"]
        for number, keep in enumerate([*times, "100MB", "1.5 MiB", "64k"]):
            node.publish(f"t{number}", keep=keep).close()


def test_a_mistake_is_named(mesh: Mesh, caplog: pytest.LogCaptureFixture) -> None:
    async def handler(_: banyan.Question) -> str:
        return ""

    node: Any
    with banyan.Node(mesh.add("a").socket) as node:
        mistakes: list[tuple[Callable[[], object], str]] = [
            (lambda: node.put("a", 21.5), r"not float: write str\(value\)"),
            (lambda: node.publish("a", b"hello"), r"put\(TOPIC"),
            (lambda: node.listen(["a", "b"]), "argument of its own"),
            (lambda: node.listen(), "argument of its own"),
            (lambda: node.subscribe("a"), r"listen\(FILTER"),
            (lambda: node.request("a"), r"ask\(NAME"),
            (lambda: node.answer("a", handler), "AsyncNode"),
            (lambda: node.ask("a"), "nobody answers a"),
        ]
        for mistake, said in mistakes:
            with pytest.raises((TypeError, AttributeError, banyan.Error), match=said):
                mistake()
        node.listen("a/+", "a.b", "a*b", "#")
        assert not caplog.text
        for pattern, meant in (("a.*.c", "a/+/c"), ("a.>", "a/#"), ("a.b/*", "a.b/+")):
            node.listen(pattern)
            assert caplog.messages[-1].endswith(f"as in {meant}")

        node.put("door", "open")
        with node.publish("pose"), node.follow("pose"), node.listen("pose"), node.follow("door"):
            until("both are told", lambda: "pose is a track" in caplog.text and "door is a topic" in caplog.text)
        assert "pose is a topic" not in caplog.text
