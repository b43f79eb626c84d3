"""A signal ends the wait for a node that is down, and never the report of what was lost."""

import signal

import pytest
from lab import PATIENCE_S, Mesh

SCRIPT = """import banyan, signal, sys, threading
from banyan import _client, _connection, _process
# Only a signal ends these waits.
_connection.CLOSE_PATIENCE_S = _client.ABORT_TIMEOUT_S = _process.ABORT_TIMEOUT_S = 999
%s
node = banyan.Node()
node.put("t", "first")
print("ready"); input()
node.put("orders", "1"); node.put("orders", "2")
%s
"""
SERVER = "signal.signal(signal.SIGTERM, lambda *_: None); signal.signal(signal.SIGQUIT, lambda *_: sys.exit())"
TERMINATE = "signal.raise_signal(signal.SIGTERM)"
# How a program begins and ends, and the signal that comes while it waits.
CASES = [
    *(("", "pass", number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)),
    ("", "raise KeyboardInterrupt", signal.SIGINT),
    ("", TERMINATE, signal.SIGTERM),
    ("", TERMINATE, signal.SIGINT),
    (SERVER, TERMINATE, signal.SIGQUIT),
    (SERVER, "pass", signal.SIGTERM),
]


@pytest.mark.parametrize("fault", [signal.SIGKILL, pytest.param(signal.SIGSTOP, marks=pytest.mark.long)])
def test_an_interrupted_wait_at_exit_reports_the_loss_once(mesh: Mesh, fault: int) -> None:
    a = mesh.add("a")
    # A shell ignores SIGINT for a command in the background.
    defaults = (
        "signal.signal(signal.SIGINT, signal.default_int_handler); signal.signal(signal.SIGHUP, signal.SIG_DFL)\n"
    )
    programs = [mesh.python(SCRIPT % (defaults + beginning, ending), a) for beginning, ending, _ in CASES]
    assert all(program.stdout and program.stdout.readline() == "ready\n" for program in programs)
    a.halt(fault)
    for program in programs:
        print(file=program.stdin, flush=True)
    for program, case in zip(programs, CASES, strict=True):
        assert program.stdout and any("waiting to send 2 queued messages" in line for line in program.stdout), case
        program.send_signal(case[2])
        said = program.communicate(timeout=PATIENCE_S)[0]
        assert said.count("not sent") == said.count("2 messages to orders were not sent") == 1, (case, said)
        assert "Traceback" not in said, (case, said)


def test_a_server_does_not_wait_as_long_as_a_script(mesh: Mesh) -> None:
    a = mesh.add("a")
    script = SCRIPT.replace("_client.ABORT_TIMEOUT_S = _process.ABORT_TIMEOUT_S = ", "")
    programs = [mesh.python(script % (SERVER, ending), a) for ending in (TERMINATE, "sys.exit()")]
    assert all(program.stdout and program.stdout.readline() == "ready\n" for program in programs)
    a.process.kill()
    a.process.wait()
    for program in programs:
        print(file=program.stdin, flush=True)
    for program in programs:
        said = program.communicate(timeout=PATIENCE_S)[0]
        assert said.count("2 messages to orders were not sent") == 1, said


def test_a_client_that_cannot_handle_sigterm_does_not_queue(mesh: Mesh) -> None:
    a = mesh.add("a")
    script = """import banyan, concurrent.futures
def work():
    node = banyan.Node()
    node.put("t", "first")
    print("ready"); input()
    try: node.put("t", "refused", timeout=0.2)
    except banyan.Unreachable: print("raised")
    return node
node = concurrent.futures.ThreadPoolExecutor().submit(work).result()
node.put("t", "queued, now that the main thread has used it")
"""
    program = mesh.python(script + "import signal\n" + TERMINATE, a)
    assert program.stdout and program.stdout.readline() == "ready\n"
    a.process.kill()
    a.process.wait()
    said = program.communicate("\n", PATIENCE_S)[0]
    assert "raised" in said and "1 message to t was not sent" in said, said
