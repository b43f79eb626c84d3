"""The package behind real proxies."""

import itertools
import os
import random
import re
import ssl
import subprocess
import threading
import time

import aiohttp
import banyan
import pytest
from lab import FULL, PATIENCE_S, Mesh, Process, example, needs, until

MIB = 2**20


def use_everything(url: str, direct: Process, rng: random.Random, quiet_s: float = 0) -> None:
    """Each operation through `url`. `direct` is another node."""
    large, huge = rng.randbytes(MIB), rng.randbytes(5 * MIB)
    topic, gaps = 'my room//"ü"/../100%', list[banyan.Gap]()

    def echo(question: banyan.Question) -> bytes:
        time.sleep(quiet_s * (question.payload == large))
        return question.payload

    with banyan.Node(url, token=FULL) as node, banyan.Node(direct.socket) as other:
        threading.Thread(target=node.answer, args=("echo", echo), daemon=True).start()
        messages, values = node.listen("my room/#", timeout=PATIENCE_S), node.follow_values("v", timeout=PATIENCE_S)
        objects = node.follow("a/b", on_gap=gaps.append, timeout=PATIENCE_S)
        with node.publish("a/b", mode="reliable") as publisher:
            publisher.send("before")
            assert next(objects).text == "before"
            until("it answers", lambda: node.ask("echo", to="a")[0].ok)
            assert node.ask("echo", large, to="a", timeout=PATIENCE_S)[0].payload == large
            publisher.send(huge)
            assert (second := next(objects)).payload == huge and second.id == 1
        payloads = [large, *(b"%01500d" % number for number in range(2000)), large]
        for payload in payloads:
            node.put(topic, payload)
        assert [(each.topic, each.payload) for each in itertools.islice(messages, 2002)] == [
            (topic, p) for p in payloads
        ]
        with other.listen("t"), other.follow("counted") as counted:
            node.put("t", "1", wait=1, timeout=PATIENCE_S)
            with node.publish("counted", receivers=1) as publisher:
                publisher.send("1")
                assert counted.next(PATIENCE_S).text == "1"
        with pytest.raises(banyan.Error, match="0 of 1"):
            node.put("unheard", "1", wait=1, timeout=quiet_s)
        node.publish_value("v", huge)
        assert next(values).payload == huge
    assert gaps == []


@pytest.mark.parametrize("kind", ["nginx", "caddy"])
def test_every_operation_works_with_default_settings(mesh: Mesh, rng: random.Random, kind: str) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    use_everything(mesh.proxy(kind, a).url, b, rng)


@pytest.mark.long
def test_nothing_ends_while_it_is_quiet_for_longer_than_the_proxy_waits(mesh: Mesh, rng: random.Random) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    proxy = mesh.proxy("nginx", a, "proxy_read_timeout 5s; proxy_send_timeout 5s; client_body_timeout 5s;")
    use_everything(proxy.url, b, rng, quiet_s=6)


def test_the_configuration_of_the_guide_adds_tls(
    mesh: Mesh, rng: random.Random, monkeypatch: pytest.MonkeyPatch
) -> None:
    needs("openssl")
    a, b = mesh.add("a"), mesh.add("b")
    key, certificate = mesh.folder / "banyan.key", mesh.folder / "banyan.pem"
    words = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1".split()
    subprocess.run([*words, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    server = example("banyan.conf").replace("443", "127.0.0.1:PORT").replace("7070", str(a.port))
    proxy = mesh.proxy("nginx", a, server=re.sub(r"/etc/\S+/", f"{mesh.folder}/", server))
    trust, connector = ssl.create_default_context(cafile=certificate), aiohttp.TCPConnector
    monkeypatch.setattr(aiohttp, "TCPConnector", lambda **options: connector(**options, ssl=trust))
    use_everything(proxy.url.replace("http", "https"), b, rng)


@pytest.mark.parametrize("kind", ["nginx", pytest.param("caddy", marks=pytest.mark.long)])
def test_calls_wait_and_streams_resume_while_the_proxy_answers_502(mesh: Mesh, kind: str) -> None:
    a, b = mesh.add("a"), mesh.add("b")
    answers: list[banyan.Answer] = []
    with banyan.Node(mesh.proxy(kind, a).url, token=FULL) as node, banyan.Node(b.socket) as other:
        objects, messages = node.follow("t", timeout=PATIENCE_S), other.listen("t", timeout=PATIENCE_S)
        asking = threading.Thread(target=lambda: answers.extend(node.ask("nobody", to="a")))

        def write() -> None:
            asking.start()
            publisher.send("2")
            node.put("t", "2")

        with node.publish("t", mode="reliable", keep="10m") as publisher:
            publisher.send("1")
            node.put("t", "1", wait=1, timeout=PATIENCE_S)
            assert next(objects).text == "1"
            a.restart(kill=True, meanwhile=write)
            assert (second := next(objects)).text == "2" and second.id == 1
        assert [next(messages).text, next(messages).text] == ["1", "2"]
        asking.join()
    assert [answer.outcome for answer in answers] == ["no_responder"]


def test_what_is_too_large_for_the_proxy_is_split_or_names_the_setting(mesh: Mesh) -> None:
    a = mesh.add("a")
    payloads, value = [f"{number:01500}" for number in range(1000)], os.urandom(MIB)
    with banyan.Node(mesh.proxy("nginx", a, "client_max_body_size 20k;").url, token=FULL) as node:
        for call in (node.put, node.ask):
            with pytest.raises(banyan.Error, match="client_max_body_size"):
                call("t", bytes(30_000))
        for payload in payloads:
            node.put("t", payload)
        node.publish_value("v", value)
        assert node.follow_values("v").next(PATIENCE_S).payload == value
    assert a.written("t") == payloads


@pytest.mark.long
def test_a_proxy_that_holds_streams_back_is_named(mesh: Mesh) -> None:
    a = mesh.add("a")
    url = mesh.proxy("nginx", a, "proxy_ignore_headers X-Accel-Buffering;").url
    with banyan.Node(url, token=FULL) as node, pytest.raises(banyan.Error, match="proxy_buffering off"):
        node.follow("t")
