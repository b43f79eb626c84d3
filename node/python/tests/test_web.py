"""The examples in JavaScript: a dashboard in a real browser, and a program for Node.js."""

import functools
import http.client
import http.server
import itertools
import json
import os
import random
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from typing import Any

import banyan
import pytest
from lab import ENVIRONMENT, FULL, READ_ONLY, ROOT, Mesh, free_port, needs, until

EXAMPLES = ROOT / "node/examples/web"


class Browser:
    """A headless Chromium."""

    def __init__(self, port: int) -> None:
        self._url = f"http://127.0.0.1:{port}/session"
        flags = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-dev-shm-usage"]
        flags += ["--disable-background-networking", "--disable-component-update", "--disable-sync"]
        # Chromium refuses to run its sandbox as root.
        flags += ["--no-sandbox"] if os.geteuid() == 0 else []
        session = self.ask("", {"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": flags}}}})
        self._url += f"/{session['sessionId']}"

    def ask(self, path: str, body: object, method: str = "POST") -> Any:
        request = urllib.request.Request(self._url + path, json.dumps(body).encode(), method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=120) as response:
            return json.load(response)["value"]

    def texts(self, selector: str) -> Any:
        script = "return [...document.querySelectorAll(arguments[0])].map(found => found.textContent)"
        return self.ask("/execute/sync", {"script": script, "args": [selector]})


@pytest.fixture
def browser() -> Iterator[Browser]:
    needs("chromedriver")
    port = free_port()
    with subprocess.Popen(["chromedriver", f"--port={port}"], stdout=subprocess.PIPE, text=True) as driver:
        try:
            assert driver.stdout and any("started successfully" in line for line in driver.stdout)
            browser = Browser(port)
            yield browser
            browser.ask("", {}, "DELETE")
        finally:
            driver.kill()


@pytest.fixture
def site() -> Iterator[str]:
    files = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(EXAMPLES))
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), files) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://localhost:{server.server_port}"
        server.shutdown()


def test_a_dashboard_of_another_site_has_each_event_once_through_restarts(
    mesh: Mesh, browser: Browser, site: str, rng: random.Random
) -> None:
    a, b = mesh.add("a"), mesh.add("b", "--http-origin", site)
    sent: list[str] = []
    with banyan.Node(a.socket) as node, node.publish("prices", keep="10m") as prices:

        def send() -> None:
            for _ in range(rng.randrange(1, 30)):
                sent.append(f"<b>{len(sent)}</b>")
                prices.send(sent[-1])
                node.put(f"sensors/{rng.randrange(3)}", sent[-1], retain=rng.random() < 0.5)
            node.flush()

        node.put("sensors/old", "old", retain=True, wait=0)
        browser.ask(
            "/url", {"url": f"{site}/dashboard.html#node={b.url}&token={READ_ONLY}&track=prices&filter=sensors/%2B"}
        )
        until("it has the last value", lambda: browser.texts("#messages .payload") == ["old"])
        for kill in (None, *rng.sample([True, False], 2)):
            if kill is not None:
                b.restart(kill, meanwhile=send)
            send()
            until("it has the last ones", lambda: browser.texts("li:last-child .payload") == [sent[-1]] * 2)
            assert browser.texts("#objects .payload") == sent
            assert browser.texts("#messages .payload") == ["old", *sent]
            assert browser.texts("#notices li") == []


def test_ten_dashboards_outlive_the_502_of_their_proxy(mesh: Mesh, browser: Browser) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    # The page itself needs one of the browser's six connections.
    page = f"location = /dashboard.html {{ default_type text/html; root {EXAMPLES}; }}"
    proxy = mesh.proxy("nginx", b, page)
    windows = []
    with banyan.Node(a.socket) as node, node.publish("prices", keep="10m") as prices:

        def send(text: str) -> None:
            prices.send(text)
            node.put("sensors/a", text, retain=True, wait=0)

        send("before")
        for kind in ("window", "tab") * 5:
            windows.append(browser.ask("/window/new", {"type": kind})["handle"])
            browser.ask("/window", {"handle": windows[-1]})
            browser.ask("/url", {"url": f"{proxy.url}/dashboard.html#node={proxy.url}&token={READ_ONLY}"})
            until("it is connected", lambda: browser.texts(".payload") == ["before"] * 2)

        def meanwhile() -> None:
            send("meanwhile")
            until("it has had a 502", lambda: "waiting" in browser.texts("p")[0])

        b.restart(kill=False, meanwhile=meanwhile)
        for window in windows:
            browser.ask("/window", {"handle": window})
            until("it has resumed", lambda: browser.texts(".payload") == ["before", "meanwhile"] * 2)
            assert browser.texts("#notices li") == []


def test_quiet_events_have_heartbeats(mesh: Mesh) -> None:
    a = mesh.add("a")
    clients = {path: a.connect() for path in ("/v1/topics?filter=quiet", "/v1/tracks/quiet/follow")}
    for path, client in clients.items():
        client.request("GET", path, headers={"Accept": "text/event-stream"})
    for client in clients.values():
        assert b":\n" in client.getresponse()


def test_a_value_written_just_before_listening_does_not_come_again(mesh: Mesh) -> None:
    a = mesh.add("a")

    def listen(client: http.client.HTTPConnection, topic: str, position: str = "") -> tuple[int, str]:
        headers = {"Accept": "text/event-stream", "Last-Event-ID": position}
        client.request("GET", f"/v1/topics?filter={topic}&once", headers=headers)
        lines = client.getresponse().read().decode().splitlines()
        client.close()
        return lines.count("event: message"), [line[4:] for line in lines if line.startswith("id: ")][-1]

    positions = {}
    for topic in (f"lamp/{number}" for number in range(20)):
        client = a.connect()
        a.call("POST", f"/v1/topics/{topic}?retain", 1)
        count, positions[topic] = listen(client, topic)
        assert count == 1
    assert sum(listen(a.connect(), *listener)[0] for listener in positions.items()) == 0
    a.restart(kill=False)
    assert sum(listen(a.connect(), *listener)[0] for listener in positions.items()) == 0
    a.call("POST", "/v1/topics/lamp/0?retain", 2)
    assert listen(a.connect(), "lamp/0", positions["lamp/0"])[0] == 1


def test_the_program_for_node_js_writes_and_reads_on_after_a_restart(mesh: Mesh) -> None:
    needs("node")
    a = mesh.add("a")
    (mesh.folder / "banyan").mkdir()
    (mesh.folder / "banyan/lab.sock").symlink_to(a.socket)
    by_socket = {"XDG_RUNTIME_DIR": str(mesh.folder), "BANYAN_MESH": "lab"}
    for count, way in enumerate((by_socket, {"BANYAN_URL": a.url, "BANYAN_TOKEN": FULL}), 1):
        program = mesh.run(["node", str(EXAMPLES / "sensors.mjs")], ENVIRONMENT | way)
        assert program.stdout
        assert len(list(itertools.islice(program.stdout, count + 1))) == count + 1
        if count == 1:
            a.restart(kill=False)
            a.call("POST", "/v1/topics/sensors/roof/temperature?retain", 3)
            assert next(program.stdout) == "sensors/roof/temperature = 3\n"
        program.kill()
