"""Messages of 100 bytes from one Python process to another, by a track, by a topic, and by both ways of nats-py.

    target/python/bin/python node/python/benchmarks/rates.py [path to banyan] [MESSAGES]

Everything runs on loopback. Banyan has a node for each process, and NATS one server, which must be in PATH. The time runs from the
first send to the last receipt. `node/python/check` makes that Python.
"""

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

import banyan
import nats
from nats.aio.msg import Msg

PAYLOAD = bytes(range(128, 228))


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


@contextlib.contextmanager
def running(*words: str, output: int = subprocess.DEVNULL) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(words, stdout=output, stderr=subprocess.DEVNULL, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


async def send(kind: str, address: str, count: int) -> None:
    if kind.startswith("nats-py"):
        client = await nats.connect(address)
        print(time.time())
        for _ in range(count):
            await client.publish("rate", PAYLOAD)
        return await client.drain()
    async with banyan.AsyncNode(address) as node:
        if kind == "topic":
            await node.put("rate", "first", wait=1, timeout=60)
            print(time.time())
            for _ in range(count):
                await node.put("rate", PAYLOAD)
        else:
            async with node.publish("rate", mode="reliable") as publisher:
                print(time.time())
                for _ in range(count):
                    await publisher.send(PAYLOAD)


async def receive_by_nats(has_callback: bool, address: str, count: int) -> None:
    is_done = asyncio.Event()

    async def take(message: Msg) -> None:
        nonlocal count
        if message.data == PAYLOAD and (count := count - 1) == 0:
            print(time.time(), flush=True)
            is_done.set()

    client = await nats.connect(address)
    subscription = await client.subscribe("rate", cb=take if has_callback else None, pending_msgs_limit=count)
    await client.flush()
    print("ready", flush=True)
    if not has_callback:
        async for message in subscription.messages:
            await take(message)
            if is_done.is_set():
                break
    await is_done.wait()


async def receive(kind: str, address: str, count: int) -> None:
    if kind.startswith("nats-py"):
        return await receive_by_nats(kind.endswith("callback"), address, count)
    async with (
        banyan.AsyncNode(address) as node,
        node.listen("rate") if kind == "topic" else node.follow("rate") as items,
    ):
        print("ready", flush=True)
        async for item in items:
            if item.payload == PAYLOAD and (count := count - 1) == 0:
                return print(time.time(), flush=True)


def measure(kind: str, sender: str, receiver: str, count: int) -> float:
    with running(sys.executable, __file__, "receive", kind, receiver, str(count), output=subprocess.PIPE) as receiving:
        assert receiving.stdout and receiving.stdout.readline() == "ready\n"
        began = subprocess.check_output([sys.executable, __file__, "send", kind, sender, str(count)], timeout=300)
        return count / (float(receiving.communicate(timeout=300)[0]) - float(began))


def main(program: str = "target/release/banyan", count: str = "200000") -> None:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        a, b, port, nats_port = f"{folder}/a.sock", f"{folder}/b.sock", free_port(), free_port()
        os.environ["XDG_CONFIG_HOME"] = folder
        for path, own in ((a, port), (b, 0)):
            words = ["--socket", path, "--data-dir", f"{path}.data", "--listen", f"/ip4/127.0.0.1/tcp/{own}"]
            words += [] if own else ["--bootstrap", f"127.0.0.1:{port}"]
            stack.enter_context(running(program, "run", "--no-mdns", *words))
        stack.enter_context(running("nats-server", "-a", "127.0.0.1", "-p", str(nats_port)))
        subprocess.run([program, "wait", "peers=1", "--socket", b, "--timeout", "30"], check=True)
        server = f"nats://127.0.0.1:{nats_port}"
        print("| by | messages a second |\n|---|---|")
        for kind in ("nats-py, a loop", "nats-py, a callback", "track", "topic"):
            sender, receiver = (server, server) if kind.startswith("nats-py") else (a, b)
            print(f"| {kind} | {measure(kind, sender, receiver, int(count)):,.0f} |", flush=True)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["send" | "receive" as role, kind, address, count]:
            asyncio.run((send if role == "send" else receive)(kind, address, int(count)))
        case arguments:
            main(*arguments)
