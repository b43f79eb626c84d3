#!/usr/bin/env python3
"""Measures Banyan as a log shipper, with all processes on the loopback interface.

    tests/loopback/logs.py BANYAN speed [--lines 2000000]            one log at full speed, beside rsyslog
    tests/loopback/logs.py BANYAN hosts [--hosts 40] [--seconds 30]  three logs on each host, to two collectors
    tests/loopback/logs.py BANYAN many [--logs 1020]                 the logs of six hosts begin at once, for two collectors

`speed` needs rsyslog, rsyslog-relp and openssl. Exits with 1 unless every output equals its log.
"""

import argparse
import contextlib
import filecmp
import os
import resource
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

Process = subprocess.Popen[bytes]
LINE_BYTES = 100
PATIENCE_S = 300


class Lab:
    """A folder, and the processes that work in it."""

    def __init__(self, banyan: Path, work: Path) -> None:
        self.banyan = banyan
        self.work = work
        self.processes: list[Process] = []
        self.first_port = free_port()

    def start(self, *words: str | Path) -> Process:
        env = {name: value for name, value in os.environ.items() if not name.startswith("BANYAN_")}
        env |= {"XDG_STATE_HOME": str(self.work), "XDG_CONFIG_HOME": str(self.work)}
        with (self.work / "said").open("ab") as said:
            self.processes.append(subprocess.Popen(words, cwd=self.work, env=env, stdout=said, stderr=said))
        return self.processes[-1]

    def at(self, node: str, *words: str | Path) -> Process:
        return self.start(self.banyan, *words, "--socket", f"{node}.sock")

    def mesh(self, names: list[str]) -> list[Process]:
        nodes = []
        for name in names:
            port = 0 if nodes else self.first_port
            place = ["--listen", f"/ip4/127.0.0.1/tcp/{port}", "--bootstrap", f"127.0.0.1:{self.first_port}"]
            nodes.append(self.at(name, "run", "--no-mdns", "--label", name, "--data-dir", f"{name}.data", *place))
            self.at(name, "wait", "ready", "--timeout", "60").wait()
        for name in names:
            if self.at(name, "wait", f"peers={len(names) - 1}", "--timeout", "120").wait():
                sys.exit("the mesh has not formed")
        return nodes


@contextlib.contextmanager
def laboratory(banyan: Path) -> Iterator[Lab]:
    with tempfile.TemporaryDirectory() as work:
        lab = Lab(banyan, Path(work))
        try:
            yield lab
        finally:
            for process in lab.processes:
                process.kill()
                process.wait()


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def wait_for(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"never: {what}")
        time.sleep(0.005)


def size(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0


def peak_mib(processes: list[Process]) -> float:
    statuses = [Path(f"/proc/{process.pid}/status").read_text() for process in processes]
    return sum(int(status.split("VmHWM:")[1].split()[0]) for status in statuses) / 1024


def processor_s(processes: list[Process]) -> float:
    fields = [Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split() for process in processes]
    return sum(int(of[11]) + int(of[12]) for of in fields) / os.sysconf("SC_CLK_TCK")


def start_banyan(lab: Lab) -> tuple[list[Process], list[Process]]:
    source, sink = lab.mesh(["source", "sink"])
    publisher = lab.at("source", "publish", "log", "--follow", "in.log")
    return [source, publisher], [sink, lab.at("sink", "subscribe", "log", "--output", "out.log")]


def start_rsyslog(lab: Lab) -> tuple[list[Process], list[Process]]:
    key = ["-newkey", "rsa:2048", "-nodes", "-keyout", "key.pem"]
    lab.start("openssl", "req", "-x509", *key, "-out", "cert.pem", "-subj", "/CN=lab").wait()
    work, port = lab.work, free_port()
    tls = f'tls="on" tls.caCert="{work}/cert.pem" tls.myCert="{work}/cert.pem" tls.myPrivKey="{work}/key.pem"'
    tls += ' tls.authMode="name" tls.permittedPeer=["lab"]'
    settings = {
        "sink": f"""module(load="imrelp") template(name="line" type="string" string="%rawmsg%\\n")
            input(type="imrelp" address="127.0.0.1" port="{port}" ruleset="log" {tls})
            ruleset(name="log") {{ action(type="omfile" file="{work}/out.log" template="line") }}""",
        "source": f"""module(load="imfile") module(load="omrelp") template(name="line" type="string" string="%msg%")
            input(type="imfile" file="{work}/in.log" tag="log" ruleset="log")
            ruleset(name="log") {{ action(type="omrelp" target="127.0.0.1" port="{port}" template="line"
                windowSize="16384" queue.type="LinkedList" queue.size="100000" queue.dequeueBatchSize="4096"
                action.resumeRetryCount="-1" action.resumeInterval="1" {tls}) }}""",
    }
    started = []
    for name, text in settings.items():
        (work / f"{name}.conf").write_text(f'global(workDirectory="{work}")\n{text}\n')
        started.append(lab.start("rsyslogd", "-n", "-f", work / f"{name}.conf", "-i", work / f"{name}.pid"))
        wait_for("rsyslog runs", (work / f"{name}.pid").exists)
    return [started[1]], [started[0]]


def speed(banyan: Path, lines: int) -> bool:
    if not shutil.which("rsyslogd"):
        sys.exit("needs rsyslogd")
    print("| shipper | lines a second | processor | memory at the source | at the collector | whole |\n" + "|---" * 6 + "|")
    is_whole = True
    for name, start in [("Banyan", start_banyan), ("rsyslog", start_rsyslog)]:
        with laboratory(banyan) as lab:
            log, output = lab.work / "in.log", lab.work / "out.log"
            log.write_text("first\n")
            source, sink = start(lab)
            wait_for("the first line", lambda: size(output) > 0)
            text = "".join(f"{number:0{LINE_BYTES - 1}}\n" for number in range(lines))
            began, used = time.monotonic(), processor_s(source + sink)
            with log.open("a") as file:
                file.write(text)
            wait_for("all lines", lambda: size(output) >= size(log))
            rate, used = lines / (time.monotonic() - began), processor_s(source + sink) - used
            is_same = filecmp.cmp(log, output, shallow=False)
            print(f"| {name} | {rate:,.0f} | {used:.1f} s | {peak_mib(source):.0f} MiB | {peak_mib(sink):.0f} MiB | {is_same} |")
            is_whole &= is_same
    return is_whole


def hosts(banyan: Path, count: int, seconds: int) -> bool:
    """Each log gets a line a second. A line is the time at which it was written."""
    with laboratory(banyan) as lab:
        names, collectors = [f"h{number}" for number in range(count)], ["c1", "c2"]
        costly = lab.mesh(collectors + names)[len(collectors) :]
        for collector in collectors:
            lab.at(collector, "subscribe", "logs/", "--output", collector)
        logs = [lab.work / f"{name}+{number}.log" for name in names for number in range(3)]
        read = {lab.work / collector / log.name: 0 for collector in collectors for log in logs}
        first: list[float] = []
        later: list[float] = []

        def look() -> bool:
            for output, offset in read.items():
                if size(output) > offset:
                    new = output.read_bytes()[offset:]
                    read[output] += len(new)
                    (later if offset else first).extend(time.monotonic() - float(line) for line in new.split())
            return all(offset == size(lab.work / output.name) for output, offset in read.items())

        def write(log: Path) -> None:
            with log.open("a") as file:
                file.write(f"{time.monotonic()}\n")

        for log in logs:
            write(log)
            costly.append(lab.at(log.name.split("+")[0], "publish", "logs/" + log.stem.replace("+", "/"), "--follow", log))
            look()
        wait_for("every first line", look)
        began, used = time.monotonic(), processor_s(costly)
        for turn in range(seconds * len(logs)):
            write(logs[turn % len(logs)])
            due = began + (turn + 1) / len(logs)
            wait_for("the next turn", lambda: look() is not None and time.monotonic() >= due)
        wait_for("every line", look)
        share = (processor_s(costly) - used) / (time.monotonic() - began) / count
        later.sort()
        is_whole = all(filecmp.cmp(output, lab.work / output.name, shallow=False) for output in read)
        print(f"{count} hosts; whole: {is_whole}; first lines: median {sorted(first)[len(first) // 2]:.2f} s, slowest {max(first):.2f} s")
        print(f"later lines: median {later[len(later) // 2] * 1e3:.0f} ms, p99 {later[len(later) * 99 // 100] * 1e3:.0f} ms")
        print(f"a host: {share:.1%} of a processor, {peak_mib(costly) / count:.0f} MiB")
        return is_whole


def many(banyan: Path, count: int) -> bool:
    """Each log is a request to its node, and has one line. The collector is then measured for 10 s."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 65536), hard))
    with laboratory(banyan) as lab, contextlib.ExitStack() as requests:
        names, collectors = [f"h{number}" for number in range(6)], ["c1", "c2"]
        node = lab.mesh(collectors + names)[0]
        commands = [lab.at(collector, "subscribe", "logs/", "--output", collector) for collector in collectors]
        wait_for("the collectors", lambda: all((lab.work / collector).exists() for collector in collectors))
        outputs = [lab.work / collector / f"{number}.log" for number in range(count) for collector in collectors]
        began = time.monotonic()
        for number in range(count):
            request = requests.enter_context(socket.socket(socket.AF_UNIX))
            request.connect(str(lab.work / f"{names[number % len(names)]}.sock"))
            head = f"PUT /v1/tracks/logs/{number}/publish?framing=lines&mode=reliable&keep=32MB HTTP/1.1\r\nHost: banyan"
            request.sendall(f"{head}\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nfirst\n\r\n".encode())
        for output in outputs:
            wait_for(f"{output.name} has its line", lambda: size(output) > 0)
        slowest, costly = time.monotonic() - began, [node, commands[0]]
        used = processor_s(costly)
        time.sleep(10)
        share = (processor_s(costly) - used) / 10
        threads = sum(len(os.listdir(f"/proc/{process.pid}/task")) for process in costly)
        is_whole = all(output.read_text() == "first\n" for output in outputs)
        print(f"{count} logs; whole: {is_whole}; all first lines after {slowest:.1f} s")
        print(f"a collector: {used:.2f} s of a processor until then; idle: {share:.1%}, {peak_mib(costly):.0f} MiB, {threads} threads")
        return is_whole


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("banyan", type=lambda path: Path(path).resolve())
    parser.add_argument("case", choices=["speed", "hosts", "many"])
    parser.add_argument("--lines", type=int, default=2_000_000)
    parser.add_argument("--hosts", type=int, default=40)
    parser.add_argument("--seconds", type=int, default=30)
    parser.add_argument("--logs", type=int, default=1020)
    args = parser.parse_args()
    if args.case == "many":
        sys.exit(0 if many(args.banyan, args.logs) else 1)
    is_whole = speed(args.banyan, args.lines) if args.case == "speed" else hosts(args.banyan, args.hosts, args.seconds)
    sys.exit(0 if is_whole else 1)


if __name__ == "__main__":
    main()
