"""Forks, web servers, logging handlers, and clients that are dropped."""

import contextlib
import gc
import os
import signal
import sys
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import banyan
import pytest
from lab import FULL, PATIENCE_S, Mesh, example, free_port, is_listening, until

ASGI_SERVICE = """import banyan
node = banyan.AsyncNode(patience="30s")
async def app(scope, receive, send):
    await node.put("orders/new", (await receive())["body"], timeout=5)
    await send({"type": "http.response.start", "status": 202})
    await send({"type": "http.response.body"})
"""
SERVERS = {
    "gunicorn": "gunicorn --workers 2 --bind 127.0.0.1:PORT service:app",
    "preload": "gunicorn --workers 2 --threads 2 --preload --bind 127.0.0.1:PORT service:app",
    "uvicorn": "uvicorn --lifespan off --no-access-log --port PORT service:app",
}


@pytest.mark.parametrize("server", ["preload", "uvicorn", pytest.param("gunicorn", marks=pytest.mark.long)])
def test_a_web_service_delivers_through_restarts_and_tells_what_it_could_not(mesh: Mesh, server: str) -> None:
    a, b, port = mesh.add("a"), mesh.add("b"), free_port()
    service = ASGI_SERVICE if server == "uvicorn" else example("service.py") + 'node.put("started", "")\n'
    (mesh.folder / "service.py").write_text(service)
    words = [sys.executable, "-m", *SERVERS[server].replace("PORT", str(port)).split()]
    with (mesh.folder / "said").open("w") as said:
        program = mesh.run(words, a.environment | {"HOME": str(mesh.folder)}, said.fileno())
    until("it serves", lambda: is_listening(port))
    opener, numbers, accepted = urllib.request.build_opener(urllib.request.ProxyHandler({})), iter(range(999)), set()

    def order(number: int) -> None:
        # The first message of a worker is never queued, so it fails while the node is down.
        with contextlib.suppress(urllib.error.HTTPError):
            opener.open(f"http://127.0.0.1:{port}/orders", b"%d" % number, PATIENCE_S).close()
            accepted.add(str(number))

    def orders(count: int = 20) -> None:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(order, [next(numbers) for _ in range(count)]))

    with banyan.Node(b.socket) as node, node.listen("orders/new", on_gap=print, timeout=PATIENCE_S) as messages:
        heard: set[str] = set()
        orders()
        assert len(accepted) == 20
        for kill in (False, True, None):
            while not accepted <= heard:
                heard.add(next(messages).text)
            if kill is not None:
                # The threads of a preloaded worker do not queue, so each of these waits for its timeout.
                a.restart(kill, meanwhile=lambda: orders(2 if server == "preload" else 20))
                orders()
    a.process.kill()
    a.process.wait()
    order(999)
    program.terminate()
    program.wait(PATIENCE_S)
    told = (mesh.folder / "said").read_text()
    assert "999" not in accepted or "1 message to orders/new was not sent" in told, told
    assert "SIGKILL" not in told


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_the_workers_of_a_pool_deliver_although_it_terminates_them(mesh: Mesh, method: str) -> None:
    a = mesh.add("a")
    script = f"""import banyan, multiprocessing
node = banyan.Node()
node.put("started", "")
def work(first):
    for number in range(first, first + 500): node.put("t", str(number))
def own(first):
    global node
    node = banyan.Node()
    work(first)
if __name__ == "__main__":
    context = multiprocessing.get_context("{method}")
    for target, first in ((work, 2000), (own, 2500)):
        context.Process(target=target, args=(first,)).start()
    with context.Pool(2) as pool:
        pool.map(work, range(0, 2000, 500))
"""
    program = mesh.python(script, a)
    said = program.communicate(timeout=PATIENCE_S)[0]
    assert program.returncode == 0 and "banyan" not in said, said
    assert sorted(map(int, a.written("t"))) == list(range(3000))


def test_a_child_has_none_of_its_parents_connections(mesh: Mesh) -> None:
    a = mesh.add("a")
    script = f"""import banyan, os, sys
node, remote = banyan.Node(), banyan.Node("{a.url}", token="{FULL}")
publisher, messages = remote.publish("t"), node.listen("t", position_file="position")
if not (child := os.fork()):
    sys.exit()
os.waitpid(child, 0)
publisher.send("the first child has ended nothing")
if not os.fork():
    for use in (lambda: publisher.send("x"), messages.next):
        try: use()
        except ValueError as error: print(error)
    input()
    for number in range(2000): node.put("child", str(number))
    os._exit(0)
os.wait()
"""
    gaps: list[banyan.Gap] = []
    with banyan.Node(a.socket) as node, node.follow("t", on_gap=gaps.append, timeout=PATIENCE_S) as objects:
        parent = mesh.python(script, a)
        assert next(objects).id == 0 and parent.stdout
        while "parent process" not in (line := parent.stdout.readline()):
            assert line
        assert "parent process" in parent.stdout.readline()
        parent.kill()
        until("its listener is gone", lambda: a.call("GET", "/v1/status/topics")["listeners"] == 0)
        until("its publication is over", lambda: a.call("GET", "/v1/tracks")["tracks"][0]["state"] != "live")
        node.listen("t", position_file=mesh.folder / "position").close()
    parent.communicate("\n", PATIENCE_S)
    assert a.written("child") == list(map(str, range(2000)))


def test_a_logging_handler_writes_through_a_restart_and_at_exit(mesh: Mesh) -> None:
    a = mesh.add("a")
    # The package's warning is handled late, as on a busy machine, so the program is at its end by then.
    script = """import atexit, logging, threading, time
atexit.register(logging.warning, "last")
import banyan
class ToNode(logging.Handler):
    def emit(self, record): node.put("log/" + record.name, record.getMessage(), wait=0 if record.name == "root" else None)
    def handle(self, record):
        if record.name == "banyan" and record.levelno == logging.WARNING:
            ending.wait(); time.sleep(0.1)
            assert "banyan" in [thread.name for thread in threading.enumerate()], "the client was closed first"
        return super().handle(record)
ending = threading.Event()
node = banyan.Node()
logging.basicConfig(level=logging.DEBUG, handlers=[ToNode()])
banyan.Node().close()
logging.info("first"); print("ready"); input()
print("writing"); logging.info("meanwhile"); ending.set()
"""
    program = mesh.python(script, a)
    assert program.stdout and program.stdout.readline() == "ready\n"

    def write() -> None:
        print(file=program.stdin, flush=True)
        assert program.stdout and program.stdout.readline() == "writing\n"

    a.restart(kill=False, meanwhile=write)
    assert program.wait(PATIENCE_S) == 0 and program.stdout.read() == ""
    assert a.written("log/root") == ["first", "meanwhile", "last"][: 2 if sys.version_info[:2] == (3, 12) else 3]


def test_a_warning_is_printed_if_its_handler_has_a_closed_client(mesh: Mesh) -> None:
    a = mesh.add("a")
    script = """import logging, banyan
class ToNode(logging.Handler):
    def emit(self, record): closed.put("log", record.getMessage())
closed, node = banyan.Node(), banyan.Node()
closed.close()
logging.basicConfig(level=logging.INFO, handlers=[ToNode()])
node.put("t", "first", wait=0); print("ready"); input()
node.put("t", "second", wait=0)
"""
    program = mesh.python(script, a)
    assert program.stdout and program.stdout.readline() == "ready\n"

    def write() -> None:
        print(file=program.stdin, flush=True)
        assert program.stdout and program.stdout.readline().startswith("banyan: waiting for the node")

    a.restart(kill=False, meanwhile=write)
    assert program.wait(PATIENCE_S) == 0 and program.stdout.read() == ""


def test_a_client_that_is_dropped_sends_its_messages_and_leaks_nothing(mesh: Mesh) -> None:
    a = mesh.add("a")

    def used() -> tuple[int, int]:
        return threading.active_count(), len(os.listdir("/dev/fd"))

    gc.collect()
    before, handler = used(), signal.getsignal(signal.SIGTERM)
    for number in range(20):
        banyan.Node(a.socket).put("t", str(number))
        banyan.Node(a.url, token=FULL).ask("nobody", to="a")
        banyan.Node(a.socket).listen("t")
        banyan.Node(a.socket).publish(f"t{number}").send("1")
        banyan.AsyncNode(a.socket).follow("t")
    until("all is given back", lambda: all(now <= then for now, then in zip(used(), before, strict=True)))
    assert a.written("t") == list(map(str, range(20)))
    assert signal.getsignal(signal.SIGTERM) is handler
