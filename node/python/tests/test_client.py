"""The package while its node runs."""

import asyncio
import itertools
import os
import threading

import banyan
import pytest
from lab import FULL, READ_ONLY, Mesh, until


def test_any_name_and_payload_comes_through_a_topic(mesh: Mesh) -> None:
    a = mesh.add("a")
    payloads = [
        b"",
        b"\xff\x00",
        "a\n\nid: 7\r\ndata: \u2028ü".encode(),
        b"\x01" * 2**20,
        *(b"%d" % n for n in range(2500)),
    ]
    topic = 'my room/"ü"/../100%'
    with banyan.Node(a.socket) as writer, banyan.Node(a.url, token=READ_ONLY) as reader:
        with reader.listen("my room/+/#") as messages:
            for payload in payloads:
                writer.put(topic, payload)
            heard = [(message.topic, message.payload) for message in itertools.islice(messages, len(payloads))]
        assert heard == [(topic, payload) for payload in payloads]
        writer.put("mode", "night", retain=True, wait=0)
        assert [(value.text, value.last_value) for value in reader.listen("mode", once=True)] == [("night", True)]


def test_a_refusal_is_raised_and_costs_no_other_message(mesh: Mesh) -> None:
    a = mesh.add("a", "--rule", "closed/*: publish=none")
    with banyan.Node(a.url, token=FULL) as node, node.listen("#") as messages:
        with pytest.raises(banyan.Error, match="closed") as refused:
            node.put("open", "1")
            node.put("closed/1", "2")
            node.flush()
        assert refused.value.code == "forbidden"
        node.put("open", "3")
        assert [next(messages).text, next(messages).text] == ["1", "3"]
        with pytest.raises(banyan.Error, match="0 of 1"):
            node.put("open", "4", wait=1, timeout=0.1)
        with pytest.raises(banyan.Error, match="closed"):
            node.publish("closed/track")
        with pytest.raises(banyan.Error, match="MQTT"):
            next(node.listen("$share/workers/jobs"))
    with banyan.Node(a.url, token=READ_ONLY) as node, pytest.raises(banyan.Error, match="read-only"):
        node.publish("a")
    with banyan.Node(mesh.folder / "none.sock", patience=0.2) as node, pytest.raises(banyan.Unreachable):
        node.put("a", "1", wait=0)


def test_a_batch_says_how_far_it_has_come(mesh: Mesh) -> None:
    a = mesh.add("a")
    good = {"topic": "a", "payload": "1"}
    for bad in ({"topic": "a/#"}, {"topic": "a", "payload_base64": "?"}, good | {"payload_base64": ""}):
        assert a.call("POST", "/v1/topics", {"messages": [good, good, bad, good]})["details"] == {"written": "2"}
    assert a.call("POST", "/v1/topics", {"messages": [good] * 1001})["code"] == "body_too_large"
    written = a.call("POST", "/v1/topics", {"messages": [good] * 1000})["written"]
    assert [int(ack["id"].rpartition(":")[2]) for ack in written] == list(range(6, 1006))
    # As a form encoder writes a flag and a space.
    a.call("POST", "/v1/topics/a%20b/c?retain=True", 1)
    client = a.connect()
    client.request("GET", "/v1/topics?filter=a+b%2F+&once=True")
    assert b'"topic":"a b/c"' in client.getresponse().read()


def test_a_doubt_is_told_in_its_place_and_a_position_file_goes_on(mesh: Mesh, caplog: pytest.LogCaptureFixture) -> None:
    a = mesh.add("a")
    file = mesh.folder / "position"
    with banyan.Node(a.socket) as node:
        with node.follow("t", start="oldest", position_file=file) as objects:
            with pytest.raises(KeyError), node.publish("t", keep="10m") as publisher:
                for payload in ("a", "b", "c"):
                    publisher.send(payload)
                assert next(objects).text == "a"
                raise KeyError
            with pytest.raises(banyan.Error, match="another reader"):
                node.follow("t", position_file=file)
        until("the node knows of the break", lambda: a.call("GET", "/v1/tracks")["tracks"][0]["state"] != "live")
        with node.publish("t", keep="10m") as publisher, node.follow("t", position_file=file) as objects:
            publisher.send(bytearray(b"d"))
            assert [next(objects).text, next(objects).text] == ["b", "c"]
            assert "broken_off" not in caplog.text
            assert next(objects).text == "d"
            assert "something may be missing from t" in caplog.text and "broken_off" in caplog.text
            gaps: list[banyan.Gap] = []
            with node.follow("t", start="oldest", on_gap=gaps.append) as again:
                assert [each.text for each in itertools.islice(again, 4)] == ["a", "b", "c", "d"]
            assert [(gap.reason, gap.doubt) for gap in gaps] == [("broken_off", True)]
        file.write_text("my notes\n")
        with pytest.raises(banyan.Error, match="no position"):
            node.follow("t", position_file=file)
        assert file.read_text() == "my notes\n"


def test_a_loss_is_raised_at_one_start_only(mesh: Mesh) -> None:
    a = mesh.add("a")
    file = mesh.folder / "position"
    with banyan.Node(a.socket) as node:
        with node.publish("t", keep="10m") as publisher, node.follow("t", start="oldest", position_file=file) as first:
            publisher.send("a")
            assert next(first).text == "a"
        with node.publish("t", keep="1k") as publisher:
            # More than any ring holds.
            for _ in range(80):
                publisher.send(bytes(2**20))
        with pytest.raises(banyan.Gap) as lost, node.follow("t", position_file=file) as objects:
            next(objects)
        assert lost.value.count and not lost.value.doubt
        assert next(node.follow("t", position_file=file)).id == lost.value.count


def test_asyncio_publishes_follows_asks_and_answers(mesh: Mesh) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    payloads = [os.urandom(size) for size in (0, 1, 100_000, 5 * 2**20, 7)]

    async def double(question: banyan.Question) -> str:
        return str(2 * int(question.text))

    async def receive(node: banyan.AsyncNode) -> list[bytes]:
        async with node.follow("array") as objects:
            received = [(await anext(objects)).payload for _ in payloads]
            await ended.wait()
            return received

    async def main() -> None:
        async with banyan.AsyncNode(a.url, token=FULL) as here, banyan.AsyncNode(b.socket) as there:
            receiving = asyncio.create_task(receive(there))
            async with here.publish("array", receivers=1) as publisher:
                for payload in payloads:
                    await publisher.send(memoryview(payload))
                assert await publisher.close() == banyan.Published(5, [("b", "complete")])
            ended.set()
            assert await receiving == payloads

            answering = asyncio.create_task(there.answer("double", double))
            while not (answers := await here.ask("double", "21", to="b", timeout=60))[0].ok:
                await asyncio.sleep(0.1)
            assert [(answer.node, answer.text) for answer in answers] == [("b", "42")]
            [failed] = await here.ask("double", "x", timeout=60)
            assert failed.outcome == "failed" and "ValueError" in str(failed.reason)
            answering.cancel()

            async with there.listen("x") as messages:
                await here.put("x", "1", wait=1, timeout=60)
                assert (await anext(messages)).text == "1"

    ended = asyncio.Event()
    asyncio.run(main())


def test_a_responder_outlives_its_node_and_ends_with_close(mesh: Mesh) -> None:
    a = mesh.add("a")
    with banyan.Node(a.socket) as node:
        thread = threading.Thread(target=node.answer, args=("echo", lambda question: question.payload))
        thread.start()
        until("it answers", lambda: node.ask("echo", "1", to="a")[0].payload == b"1")
        a.restart(kill=True)
        until("it answers again", lambda: node.ask("echo", "2", to="a")[0].payload == b"2")
    thread.join()
