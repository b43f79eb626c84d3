"""Runs programs on the hosts that run.sh has made."""

import ctypes
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

Process = subprocess.Popen[bytes]

#: The name of the folder that is sent, on every host.
PAYLOAD = "payload"
CLONE_NEWNET = 0x40000000


class Failure(Exception):
    """The benchmark cannot go on. The message is for the user."""


class Host:
    """A host during one run: it begins with empty folders, and without processes."""

    def __init__(self, number: int, disk: Path) -> None:
        self.name = f"h{number}"
        self.address = f"10.78.0.{number}"
        self.home = disk / self.name
        self.files = self.home / "files"
        self.payload = self.files / PAYLOAD
        self.log = self.home / "log"
        self.processes: list[Process] = []
        self.files.mkdir(parents=True)
        self.home.chmod(0o700)
        self.log.touch()

    @contextmanager
    def network(self) -> Iterator[None]:
        """Sockets and processes that are made in this context belong to the host."""
        setns = ctypes.CDLL(None).setns
        with open("/proc/self/ns/net") as outside, open(f"/run/netns/{self.name}") as inside:
            if setns(inside.fileno(), CLONE_NEWNET) != 0:
                raise Failure(f"cannot enter the network of {self.name}")
            try:
                yield
            finally:
                setns(outside.fileno(), CLONE_NEWNET)

    def start(self, *command: str | Path, stdin: int = subprocess.DEVNULL, stdout: int | None = None) -> Process:
        """Starts a program in the folder `files`. Its output goes to the log by default."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
        environment |= {"HOME": str(self.home), "XDG_RUNTIME_DIR": str(self.home)}
        with self.network(), self.log.open("ab") as log:
            process = subprocess.Popen(
                command, cwd=self.files, env=environment, stdin=stdin, stdout=stdout or log, stderr=log
            )
        self.processes.append(process)
        return process

    def has_ended(self, process: Process) -> bool:
        """Raises `Failure` if it has failed. The process is not reaped, so that /proc keeps its processor time."""
        ending = os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        if ending is not None and ending.si_status != 0:
            raise Failure(f"a program on {self.name} has failed:\n{self.log.read_text(errors='replace')[-2000:]}")
        return ending is not None

    def is_idle(self) -> bool:
        """Whether all of its processes have ended. Raises `Failure` if any has failed."""
        return [self.has_ended(process) for process in self.processes].count(False) == 0

    def wait_until(self, condition: Callable[["Host"], object]) -> None:
        """Polls until the condition holds for this host, or one of its programs fails."""
        while not condition(self):
            self.is_idle()
            time.sleep(0.02)

    def run(self, *command: str | Path) -> None:
        """Runs a program to its end."""
        process = self.start(*command)
        self.wait_until(lambda host: host.has_ended(process))

    def processor_seconds(self) -> float:
        """User and system time of its processes so far, with that of their ended children."""
        ticks = 0
        for process in self.processes:
            after_name = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
            ticks += sum(int(field) for field in after_name[11:15])
        return ticks / os.sysconf("SC_CLK_TCK")

    def stop(self) -> None:
        """Kills its processes."""
        for process in self.processes:
            with process:
                process.kill()
