#!/usr/bin/env python3
"""Ships logs through drawn rotations by the real logrotate, while the nodes and collectors are stopped and killed.

    tests/loopback/rotation.py BANYAN [--first-seed N] [--logs 50] [--days 12]

Each log has a seed, which draws its settings and its writers. The first seed also draws the outages. No rotated file is deleted,
so every line must be at both collectors exactly once, and no node may list a problem with a log at the end. Exits with 1 otherwise.
"""

import argparse
import json
import random
import subprocess
import sys
import time
from pathlib import Path

from logs import Lab, Process, free_port, laboratory

HEADER = "time,text\n"
COLLECTORS = ["c1", "c2"]
CHOICES = [
    ["create", "create", "nocreate", "copytruncate", "copytruncate"],
    ["nocompress", "compress", "compress\ndelaycompress"],
    ["", "", "extension .log"],
    ["", "", "dateext"],
    ["", "", "olddir old"],
]
PATIENCE_S = 90


class Log:
    """A program that logs numbered lines into a folder of its own."""

    def __init__(self, work: Path, seed: int) -> None:
        self.seed, self.rng = seed, random.Random(seed)
        self.settings = [self.rng.choice(choice) for choice in CHOICES]
        self.path = work / f"var/{seed}/app.log"
        (self.path.parent / "old").mkdir(parents=True)
        self.header = self.rng.choice(["", HEADER])
        self.file = self.path.open("a", buffering=1)
        self.file.write(self.header)
        # The file that a slow worker still has open.
        self.former = self.file
        self.written = 0
        self.has_late_lines = False
        self.write()

    def write(self) -> None:
        is_late = self.former is not self.file and self.rng.random() < 0.2
        self.has_late_lines |= is_late
        for _ in range(self.rng.randrange(1, 20)):
            (self.former if is_late else self.file).write(f"{self.written},{'x' * self.rng.randrange(200)}\n")
            self.written += 1

    def stanza(self, day: int) -> str:
        return "\n".join([f"{self.path} {{", *self.settings, "rotate 99", f"dateformat -2027{101 + day:04}", "}\n"])

    def reopen(self) -> None:
        if "copytruncate" not in self.settings:
            self.former, self.file = self.file, self.path.open("a", buffering=1)
        if "compress" in self.settings:
            self.former = self.file
        self.file.write(self.header)

    def fault(self, folder: Path) -> str | None:
        """What is wrong with this log's lines in a collector's `folder`."""
        outputs = list(folder.glob(f"web+*+var+{self.seed}+*"))
        lines = [line for path in outputs for line in path.read_text().splitlines(keepends=True)]
        numbers = [int(line.split(",")[0]) for line in lines if line != HEADER and line.endswith("\n")]
        if len(outputs) == 1 and (sorted(numbers) if self.has_late_lines else numbers) == list(range(self.written)):
            return None
        counts = f"{len(outputs)} files, {len(numbers)} lines, {len(set(numbers))} distinct, {self.written} written"
        return f"seed {self.seed} at {folder.name}: {counts}; {self.settings}"


class Machine:
    """A node, and the collector that runs beside it."""

    def __init__(self, lab: Lab, name: str, ports: dict[str, int]) -> None:
        self.lab, self.name, self.ports = lab, name, ports
        self.processes: list[Process] = []

    def start(self) -> None:
        if self.processes:
            return
        flags = ["--label", self.name, "--data-dir", f"{self.name}.data", "--no-mdns"]
        flags += ["--listen", f"/ip4/127.0.0.1/tcp/{self.ports[self.name]}"]
        flags += [f"--bootstrap=127.0.0.1:{port}" for name, port in self.ports.items() if name != self.name]
        flags += [] if self.name in COLLECTORS else ["--logs", f"{self.lab.work}/var/*/app.log"]
        self.processes = [self.lab.at(self.name, "run", *flags)]
        self.lab.at(self.name, "wait", "ready", "--timeout", "60").wait()
        if self.name in COLLECTORS:
            self.processes.append(self.lab.at(self.name, "subscribe", "logs/", "--output", self.name))

    def stop(self, is_killed: bool) -> None:
        for process in reversed(self.processes):
            process.kill() if is_killed else process.terminate()
            process.wait()
        self.processes = []

    def problems(self) -> list[str]:
        words = [str(self.lab.banyan), "status", "--format", "json", "--socket", f"{self.name}.sock"]
        status = json.loads(subprocess.run(words, cwd=self.lab.work, capture_output=True, check=False).stdout)
        # The kills are reported rightly.
        problems = [problem for problem in status["data"]["problems"] if "has restarted" not in problem]
        return [f"{self.name}: {problem}" for problem in problems]


def settle(logs: list[Log], machines: list[Machine]) -> list[str]:
    """Starts all machines, and waits until nothing is wrong. Returns what stays wrong."""
    for machine in machines:
        machine.start()
    deadline, work = time.monotonic() + PATIENCE_S, machines[0].lab.work
    while True:
        faults = [fault for log in logs for name in COLLECTORS if (fault := log.fault(work / name))]
        faults += [problem for machine in machines for problem in machine.problems()]
        if not faults or time.monotonic() > deadline:
            return faults
        time.sleep(1)


def run(lab: Lab, seeds: range, days: int) -> list[str]:
    rng, logs = random.Random(seeds[0]), [Log(lab.work, seed) for seed in seeds]
    ports = {name: free_port() for name in ["web", *COLLECTORS]}
    machines = [Machine(lab, name, ports) for name in ports]
    if faults := settle(logs, machines):
        return faults
    for day in range(days):
        rotated = [log for log in logs if log.rng.random() < 0.6]
        (lab.work / "rotate.conf").write_text("".join(log.stanza(day) for log in rotated))
        if rotated and lab.start("logrotate", "--force", "--state", "rotate.state", "rotate.conf").wait():
            return ["logrotate has failed"]
        for log in rotated:
            log.reopen()
        for _ in range(3):
            for log in logs:
                if log.rng.random() < 0.6:
                    log.write()
            time.sleep(rng.random() * 1.5)
            machine = rng.choice(machines)
            machine.stop(is_killed=rng.random() < 0.7) if rng.random() < 0.45 else machine.start()
    return settle(logs, machines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("banyan", type=lambda path: Path(path).resolve())
    parser.add_argument("--first-seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--logs", type=int, default=50)
    parser.add_argument("--days", type=int, default=12, choices=range(1, 31), metavar="1..30")
    args = parser.parse_args()
    seeds = range(args.first_seed, args.first_seed + args.logs)
    with laboratory(args.banyan) as lab:
        faults = run(lab, seeds, args.days)
        said = (lab.work / "said").read_text().splitlines()
    if faults:
        print(*[line for line in said if "WARN" in line or line.startswith(("warning", "error"))][-20:], sep="\n")
    print(*faults[:20], f"seeds {seeds[0]} to {seeds[-1]}: {len(faults)} faults", sep="\n")
    sys.exit(1 if faults else 0)


if __name__ == "__main__":
    main()
