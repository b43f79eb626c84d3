"""Real nodes in processes of their own, on loopback."""

import http.client
import json
import os
import re
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).resolve().parents[3]
PROGRAM = os.environ.get("TESTED_BANYAN", str(ROOT / "target/debug/banyan"))
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("BANYAN_")}
FULL, READ_ONLY = "full-0123456789abcdef", "read-0123456789abcdef"
PATIENCE_S = 90
GIVEN_PORTS: set[int] = set()


def until(what: str, holds: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < end, f"never: {what}"
        time.sleep(0.05)


def skip(what: str) -> None:
    """Skips the running test, which needs `what`. It fails instead if REQUIRE_TEST_TOOLS is set, as it is in CI."""
    assert not os.environ.get("REQUIRE_TEST_TOOLS"), f"this test needs {what}"
    pytest.skip(f"needs {what}")


def needs(tool: str) -> None:
    if not shutil.which(tool):
        skip(tool)


def free_port() -> int:
    """A port below those that the system gives to clients, so that it stays free while its node restarts."""
    while True:
        port = 10_000 + int.from_bytes(os.urandom(2)) % 10_000
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in GIVEN_PORTS:
            GIVEN_PORTS.add(port)
            return port


def example(name: str) -> str:
    """The program that the guide saves under this name."""
    guide = (ROOT / "docs/guides/programs.md").read_text()
    found = re.search(rf"as {re.escape(name)} -->\n```python\n(.*?)```", guide, re.DOTALL)
    assert found, name
    return found[1]


class Process:
    """One node, which keeps its files and ports through restarts. Its HTTP port takes the two tokens."""

    def __init__(self, folder: Path, name: str, flags: list[str]) -> None:
        self.socket = str(folder / f"{name}.sock")
        self.tokens = folder / f"{name}.tokens"
        self.tokens.touch(0o600)
        self.tokens.write_text(f"{FULL}\n{READ_ONLY} read-only  # the dashboard\n")
        self.log = folder / f"{name}.log"
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.address = f"/ip4/127.0.0.1/tcp/{free_port()}"
        self.environment = ENVIRONMENT | {"BANYAN_SOCKET": self.socket, "XDG_CONFIG_HOME": str(folder)}
        self._words = [PROGRAM, "run", "--no-mdns", "--label", name, "--data-dir", str(folder / name)]
        self._words += ["--listen", self.address, "--http", f"127.0.0.1:{self.port}"]
        self._words += ["--http-token-file", str(self.tokens), *flags]
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self._words, env=self.environment, stdout=log, stderr=log)
        self.wait("ready")

    def wait(self, condition: str) -> None:
        waited = subprocess.run([PROGRAM, "wait", condition, "--timeout", str(PATIENCE_S)], env=self.environment)
        assert waited.returncode == 0, self.log.read_text()

    def restart(self, kill: bool, meanwhile: Callable[[], object] = lambda: None) -> None:
        self.process.kill() if kill else self.process.terminate()
        self.process.wait(PATIENCE_S)
        meanwhile()
        self.start()

    def connect(self) -> http.client.HTTPConnection:
        """A client of the socket that cannot read while it writes."""
        client = http.client.HTTPConnection("banyan")
        client.sock = socket.socket(socket.AF_UNIX)
        client.sock.settimeout(PATIENCE_S)
        client.sock.connect(self.socket)
        return client

    def call(self, method: str, path: str, body: object = None) -> Any:
        client = self.connect()
        client.request(method, path, None if body is None else json.dumps(body))
        with client.getresponse() as response:
            data = json.load(response)["data"]
        client.close()
        return data


class Mesh:
    """Nodes that know each other, and the programs that a test runs beside them."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.nodes: list[Process] = []
        self.programs: list[subprocess.Popen[str]] = []

    def add(self, name: str, *flags: str) -> Process:
        seeds = [word for node in self.nodes for word in ("--bootstrap", node.address)]
        self.nodes.append(Process(self.folder, name, [*seeds, *flags]))
        for node in self.nodes:
            node.wait(f"peers={len(self.nodes) - 1}")
        return self.nodes[-1]

    def run(self, words: list[str], environment: dict[str, str]) -> subprocess.Popen[str]:
        pipe = subprocess.PIPE
        self.programs.append(
            subprocess.Popen(words, env=environment, cwd=self.folder, stdin=pipe, stdout=pipe, text=True)
        )
        return self.programs[-1]

    def close(self) -> None:
        for process in self.programs:
            process.kill()
            process.wait()
        for node in self.nodes:
            node.process.kill()
            node.process.wait()
            print(node.log.read_text()[-3000:])
