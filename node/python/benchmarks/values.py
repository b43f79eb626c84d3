"""A large value at an interval, to four readers on nodes of their own: two prompt, one slow and one late.

    target/python/bin/python node/python/benchmarks/values.py [path to banyan] [MEGABYTES] [VALUES] [SECONDS]

It prints what each process has read, and its peak memory as a multiple of one value. It needs Linux.
"""

import contextlib
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import banyan
import numpy
from rates import free_port, running

READERS = ("prompt", "prompt too", "slow", "late")


def peak_bytes(pid: int) -> int:
    return 1024 * int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0])


def read(address: str, count: int, pause_s: float) -> None:
    versions = []
    with banyan.Node(address) as node, node.follow_values("weights") as values:
        print("ready", flush=True)
        for value in values:
            weights = numpy.frombuffer(value.payload, dtype="uint8")
            assert weights.min() == weights.max(), "this value is not whole"
            versions.append(int(weights[0]))
            if versions[-1] == count:
                break
            time.sleep(pause_s)
    print(peak_bytes(os.getpid()), *versions)


def main(program: str = "target/release/banyan", megabytes: str = "200", count: str = "6", seconds: str = "10") -> None:
    weights, interval_s = numpy.zeros(int(megabytes) * 10**6, dtype="uint8"), float(seconds)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        os.environ["XDG_CONFIG_HOME"], port = folder, free_port()
        nodes: dict[str, subprocess.Popen[str]] = {}
        readers: dict[str, subprocess.Popen[str]] = {}
        for name in ("writer", *READERS):
            words = ["--socket", f"{folder}/{name}.sock", "--data-dir", f"{folder}/{name}", "--listen"]
            words += [f"/ip4/127.0.0.1/tcp/{0 if nodes else port}", "--bootstrap", f"127.0.0.1:{port}"]
            nodes[name] = stack.enter_context(running(program, "run", "--no-mdns", *words))
        subprocess.run([program, "wait", "peers=4", "--socket", f"{folder}/writer.sock", "--timeout", "30"], check=True)

        def start(name: str) -> None:
            words = ["read", f"{folder}/{name}.sock", count, str(2.5 * interval_s * (name == "slow"))]
            reader = readers[name] = stack.enter_context(
                running(sys.executable, __file__, *words, output=subprocess.PIPE)
            )
            assert reader.stdout and reader.stdout.readline() == "ready\n"

        for name in READERS[:-1]:
            start(name)
        times = []
        with banyan.Node(f"{folder}/writer.sock") as node:
            for version in range(1, int(count) + 1):
                began = time.monotonic()
                weights.fill(version)
                node.publish_value("weights", weights)
                times.append(time.monotonic() - began)
                if version == int(count) // 2:
                    start("late")
                time.sleep(max(began + interval_s - time.monotonic(), 0))
        print("| process | values | its memory | its node's memory |\n|---|---|---|---|")
        said = {name: reader.communicate(timeout=300)[0].split() for name, reader in readers.items()}
        for name, (peak, *versions) in {"writer": [str(peak_bytes(os.getpid()))], **said}.items():
            shares = [f"{size / len(weights):.2f}" for size in (int(peak), peak_bytes(nodes[name].pid))]
            print(f"| {name} | {' '.join(versions)} | {' | '.join(shares)} |")
        print(f"publish_value took {min(times):.1f} to {max(times):.1f} s")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["read", address, count, pause_s]:
            read(address, int(count), float(pause_s))
        case arguments:
            main(*arguments)
