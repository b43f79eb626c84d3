"""Real nodes in processes of their own, on loopback."""

import http.client
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import banyan
import pytest

ROOT = Path(__file__).resolve().parents[3]
PROGRAM = os.environ.get("TESTED_BANYAN", str(ROOT / "target/debug/banyan"))
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("BANYAN_")}
FULL, READ_ONLY = "full-0123456789abcdef", "read-0123456789abcdef"
PATIENCE_S = 90
GIVEN_PORTS: set[int] = set()
# With "nginx" or "caddy", the `url` of every node leads through that proxy, with its default settings.
TESTED_PROXY = os.environ.get("TESTED_PROXY")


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
    found = re.search(rf"as {re.escape(name)} -->\n```\w+\n(.*?)```", guide, re.DOTALL)
    assert found, name
    return found[1]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Proxy:
    """A real nginx or Caddy in front of a port. `settings` go into its `location` or `reverse_proxy` block.

    With `server`, that is nginx's whole `server` block, in which PORT stands for the port to listen on.
    """

    def __init__(self, folder: Path, kind: str, upstream: int, settings: str = "", server: str = "") -> None:
        needs(kind)
        self.port = port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        (home := folder / f"{kind}-{port}").mkdir()
        if kind == "nginx":
            location = f"location / {{ proxy_pass http://127.0.0.1:{upstream}; {settings} }}"
            server = server.replace("PORT", str(port)) or f"server {{ listen 127.0.0.1:{port}; {location} }}"
            paths = [f"{use}_temp_path {home}/{use};" for use in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")]
            text = f"daemon off; master_process off; pid {home}/pid; {'user root;' * (os.geteuid() == 0)} events {{}}"
            text += f" http {{ access_log off; {' '.join(paths)} {server} }}"
            words = ["nginx", "-e", str(home / "log"), "-p", str(home), "-c", str(home / "settings")]
        else:
            text = f"{{\nadmin off\nauto_https off\n}}\n{self.url} {{\nbind 127.0.0.1\n"
            text += f"reverse_proxy 127.0.0.1:{upstream} {{\n{settings}\n}}\n}}\n"
            words = ["caddy", "run", "--adapter", "caddyfile", "--config", str(home / "settings")]
        (home / "settings").write_text(text)
        with (home / "log").open("ab") as log:
            environment = {"PATH": os.environ["PATH"], "HOME": str(home)}
            self.process = subprocess.Popen(words, env=environment, stdout=log, stderr=log)
        until("the proxy listens", lambda: self.process.poll() is not None or is_listening(port))
        assert self.process.poll() is None, (home / "log").read_text()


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

    def halt(self, how: int = signal.SIGSTOP) -> None:
        """Suspends or kills the node, and waits: its threads run on until one of them has taken the signal."""
        self.process.send_signal(how)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def restart(self, kill: bool, meanwhile: Callable[[], object] = lambda: None) -> None:
        self.process.kill() if kill else self.process.terminate()
        self.process.wait(PATIENCE_S)
        meanwhile()
        self.start()

    def written(self, topic: str) -> list[str]:
        """The messages in the node's log."""
        with banyan.Node(self.socket) as node:
            return [message.text for message in node.listen(topic, since="10m", once=True, on_gap=print)]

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
        self.proxies: list[Proxy] = []

    def add(self, name: str, *flags: str) -> Process:
        seeds = [word for node in self.nodes for word in ("--bootstrap", node.address)]
        self.nodes.append(Process(self.folder, name, [*seeds, *flags]))
        for node in self.nodes:
            node.wait(f"peers={len(self.nodes) - 1}")
        if TESTED_PROXY:
            self.nodes[-1].url = self.proxy(TESTED_PROXY, self.nodes[-1]).url
        return self.nodes[-1]

    def proxy(self, kind: str, node: Process, settings: str = "", server: str = "") -> Proxy:
        self.proxies.append(Proxy(self.folder, kind, node.port, settings, server))
        return self.proxies[-1]

    def python(self, script: str, node: Process) -> subprocess.Popen[str]:
        """Starts a program of `node`, whose `stdout` has its errors too."""
        (file := self.folder / f"program{len(self.programs)}.py").write_text(script)
        return self.run([sys.executable, "-u", str(file)], node.environment, subprocess.STDOUT)

    def run(self, words: list[str], environment: dict[str, str], stderr: int | None = None) -> subprocess.Popen[str]:
        pipe = subprocess.PIPE
        self.programs.append(
            subprocess.Popen(words, env=environment, cwd=self.folder, stdin=pipe, stdout=pipe, stderr=stderr, text=True)
        )
        return self.programs[-1]

    def close(self) -> None:
        processes: list[subprocess.Popen[Any]] = [*self.programs, *(proxy.process for proxy in self.proxies)]
        for process in processes:
            process.kill()
            process.wait()
        for node in self.nodes:
            node.process.kill()
            node.process.wait()
            print(node.log.read_text()[-3000:])
