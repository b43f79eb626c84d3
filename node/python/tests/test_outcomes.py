"""What is queued is delivered, or the program that queued it is told."""

import asyncio
import itertools
import pickle
import random
import signal
import traceback
from typing import Any

import banyan
import numpy
import pytest
from banyan._put import _broken_rule
from lab import PATIENCE_S, Mesh, until

# The lines with which a program ends, and its exit code.
ENDINGS = {
    "pass": 0,
    "sys.exit(3)": 3,
    "raise KeyError": 1,
    "raise KeyboardInterrupt": -signal.SIGINT,
    "signal.raise_signal(signal.SIGTERM)": -signal.SIGTERM,
    "del node": 0,
}


def test_a_burst_is_sent_however_its_program_ends(mesh: Mesh) -> None:
    a = mesh.add("a")
    script = "import banyan, signal, sys\nnode = banyan.Node()\nfor n in range(5000): node.put('t/%d', str(n))\n%s"
    programs = [mesh.python(script % case, a) for case in enumerate(ENDINGS)]
    for number, (program, code) in enumerate(zip(programs, ENDINGS.values(), strict=True)):
        said = program.communicate(timeout=PATIENCE_S)[0]
        assert program.returncode == code and "banyan:" not in said, said
        assert a.written(f"t/{number}") == list(map(str, range(5000)))


@pytest.mark.parametrize("fault", [signal.SIGKILL, pytest.param(signal.SIGSTOP, marks=pytest.mark.long)])
def test_a_program_that_ends_without_its_node_says_what_was_not_sent(mesh: Mesh, fault: int) -> None:
    a = mesh.add("a")
    script = """import banyan, signal, sys
node = banyan.Node(patience=PATIENCE)
publisher = node.publish("TRACK")
node.put("t", "first")
print("ready"); input()
node.put("orders", "1"); node.put("orders", "2"); publisher.send("3")
del publisher
"""
    # Only the first waits for the default limit.
    scripts = [
        script.replace("PATIENCE", "4" if at else "None").replace("TRACK", f"t{at}") for at in range(len(ENDINGS))
    ]
    programs = [mesh.python(text + ending, a) for text, ending in zip(scripts, ENDINGS, strict=True)]
    assert all(program.stdout and program.stdout.readline() == "ready\n" for program in programs)
    a.halt(fault)
    for program in programs:
        print(file=program.stdin, flush=True)
    for number, (program, code) in enumerate(zip(programs, ENDINGS.values(), strict=True)):
        said = program.communicate(timeout=PATIENCE_S)[0]
        assert "2 messages to orders were not sent" in said and f"of t{number}" in said, said
        # Python does not tell a library the argument of `sys.exit`.
        assert program.returncode == (120 if code in (0, 3) else code), said


@pytest.mark.parametrize("place", ["main", "fork", "spawn"])
def test_a_loss_at_exit_fails_the_process_after_all_its_cleanup(mesh: Mesh, place: str) -> None:
    a = mesh.add("a")
    script = f"""import atexit, multiprocessing, sys
def work(ready, go):
    import banyan
    node = banyan.Node(patience=1)
    node.put("t", "first")
    ready(); go()
    node.put("t", "lost")
if __name__ == "__main__":
    atexit.register(print, "an earlier handler", file=sys.stderr, flush=True)
    file = open("unflushed", "w"); file.write("kept")
    if {place!r} == "main":
        work(lambda: print("ready"), input)
    else:
        context = multiprocessing.get_context({place!r})
        ready, go = context.Event(), context.Event()
        worker = context.Process(target=work, args=(ready.set, go.wait))
        worker.start(); ready.wait(); print("ready"); input(); go.set(); worker.join()
        sys.exit(worker.exitcode)
"""
    program = mesh.python(script, a)
    assert program.stdout and program.stdout.readline() == "ready\n"
    a.halt(signal.SIGKILL)
    said = program.communicate("\n", PATIENCE_S)[0]
    assert program.returncode == 120 and "1 message to t was not sent" in said, said
    assert "an earlier handler" in said and "Traceback" not in said and "Exception" not in said, said
    assert (mesh.folder / "unflushed").read_text() == "kept"


def test_a_single_read_raises_if_the_only_holder_of_a_value_is_down(mesh: Mesh) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    with banyan.Node(a.socket) as writer, banyan.Node(b.socket) as reader:
        writer.put("config/known", "1", retain=True)
        until("the writer is known", lambda: bool(list(reader.listen("config/known", once=True))))
        writer.put("config/freeze", "yes", retain=True)
        a.halt(signal.SIGKILL)
        with pytest.raises(banyan.Gap) as gap:
            list(reader.listen("config/freeze", once=True))
    assert (gap.value.source, gap.value.reason, gap.value.doubt) == ("a", "unreachable", False)


def test_a_refusal_reaches_only_the_call_that_caused_it(mesh: Mesh, caplog: pytest.LogCaptureFixture) -> None:
    a = mesh.add("a", "--rule", "closed/*: publish=none")
    with banyan.Node(a.socket) as node:
        node.put("open", "1")
        for topic, code in (("ann+shop", "invalid_name"), ("", "invalid_name"), ("closed/1", "forbidden")):
            with pytest.raises(banyan.Error) as refused:
                node.put(topic, "lost")
            assert refused.value.code == pickle.loads(pickle.dumps(refused.value)).code == code
        node.flush()

        def queue() -> None:
            for topic in ("closed/2", "open", "closed/3"):
                node.put(topic, "2")

        a.restart(kill=False, meanwhile=queue)
        until("it is logged", lambda: "closed/3 was not written" in caplog.text)
        node.put("open", "3")
        node.put("open", "4", wait=0)
        with pytest.raises(banyan.Error, match="2 messages to closed/2, closed/3 were not written"):
            node.flush()
    assert a.written("open") == ["1", "2", "3", "4"]


def test_errors_have_public_names_and_a_client_explains_that_it_cannot_be_pickled(mesh: Mesh) -> None:
    with banyan.Node(mesh.folder / "absent.sock") as node:
        with pytest.raises(banyan.Timeout) as late:
            node.put("t", "1", timeout=0.1)
        assert traceback.format_exception_only(late.value)[0].startswith("banyan.Timeout: ")
        assert isinstance(pickle.loads(pickle.dumps(late.value)), banyan.Unreachable)
        with pytest.raises(TypeError, match="create a Node in the other process"):
            pickle.dumps(node)


def test_the_package_and_the_node_agree_on_valid_topics(mesh: Mesh, rng: random.Random) -> None:
    a = mesh.add("a")
    letters = "a/ +#$\0\x1f\x7f\x9f\xa0ü\u2028\ufdcf\ufdd0\ufdef\ufdf0\ufffd\ufffe\U0001ffff\U00020000\U0010fffe"
    topics = ["", *letters, "x" * 1024, "x" * 1025, "ü" * 512, "ü" * 513]
    for topic in topics + ["".join(rng.choices(letters, k=2)) for _ in range(50)]:
        is_written = "code" not in a.call("POST", "/v1/topics", {"messages": [{"topic": topic}]})
        assert is_written == (_broken_rule(topic) is None), repr(topic)


def test_arrays_are_sent_by_their_content(mesh: Mesh) -> None:
    square = numpy.arange(16, dtype="float32").reshape(4, 4)
    arrays: list[Any] = [square, square.T, square[:0], numpy.zeros(2, [("Offset", "i4")])]
    with banyan.Node(mesh.add("a").socket) as node, node.listen("t") as messages:
        node.put("t", square)
        assert next(messages).payload == square.tobytes()
        for array in arrays:
            node.put("t", array)
            assert next(messages).payload == array.tobytes()
        with pytest.raises(TypeError, match="Python objects"):
            node.put("t", numpy.array([{}, None]))


@pytest.mark.parametrize("ending", ["node.close()", "pass", "del node, publisher", "raise KeyError"])
def test_only_a_normal_end_completes_an_open_publisher(mesh: Mesh, ending: str) -> None:
    a = mesh.add("a")
    script = "import banyan\nnode = banyan.Node()\npublisher = node.publish('t', mode='reliable')\n"
    gaps: list[banyan.Gap] = []
    with banyan.Node(a.socket) as node, node.follow("t", on_gap=gaps.append, timeout=PATIENCE_S) as objects:
        program = mesh.python(f"{script}for _ in range(100): publisher.send(bytes(300_000))\n{ending}", a)
        assert [each.id for each in itertools.islice(objects, 100)] == list(range(100))
        said = program.communicate(timeout=PATIENCE_S)[0]
        with node.publish("t") as publisher:
            publisher.send("next")
            assert next(objects).text == "next"
    assert [gap.reason for gap in gaps] == ["broken_off"] * ("raise" in ending)
    assert "raise" in ending or not said


def test_what_is_sent_leaves_although_the_program_then_holds_the_interpreter(mesh: Mesh) -> None:
    a = mesh.add("a")
    script = """import asyncio, banyan, ctypes
async def main():
    async with banyan.AsyncNode() as node, node.publish("t") as publisher:
        await node.put("t", "1")
        await node.put("t", "2")
        await publisher.send("3")
        ctypes.PyDLL(None).pause()
asyncio.run(main())"""
    with banyan.Node(a.socket) as node:
        objects, messages = node.follow("t", timeout=PATIENCE_S), node.listen("t", timeout=PATIENCE_S)
        mesh.python(script, a)
        assert [next(messages).text, next(messages).text, next(objects).text] == ["1", "2", "3"]


def test_a_coroutine_for_gaps_is_awaited(mesh: Mesh) -> None:
    a = mesh.add("a")
    gaps: list[str] = []

    async def on_gap(gap: banyan.Gap) -> None:
        await asyncio.sleep(0)
        gaps.append(gap.reason)

    async def main() -> None:
        async with banyan.AsyncNode(a.socket) as node:
            objects = node.follow("t", on_gap=on_gap)
            with pytest.raises(KeyError):
                async with node.publish("t") as publisher:
                    await publisher.send("1")
                    raise KeyError
            async with node.publish("t") as publisher:
                await publisher.send("2")
                assert [(await anext(objects)).text for _ in range(2)] == ["1", "2"]

    asyncio.run(main())
    assert gaps == ["broken_off"]
    with banyan.Node(a.socket) as node, pytest.raises(TypeError, match="AsyncNode"):
        node.follow("t", on_gap=on_gap)


def test_a_failed_publication_is_raised_by_close_if_no_call_has_met_it(mesh: Mesh) -> None:
    a = mesh.add("a")
    node = banyan.Node(a.socket)
    node.publish("t", receivers=1, timeout=0.1).send("nobody reads this")
    with pytest.raises(banyan.Error, match="objects? of t") as failed:
        node.close()
    assert failed.value.code == "timeout"
