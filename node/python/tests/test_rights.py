"""Every route, with each kind of token and as a member of the socket's group."""

import http.client
import json
import os
import random
import re
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import banyan
import pytest
from lab import FULL, PROGRAM, READ_ONLY, ROOT, Mesh, Process, skip, until

PATHS = json.loads((ROOT / "docs/openapi.json").read_text())["paths"]
READING = """/metrics /livez /readyz /watch /watch/{track} /segments/{track}/{file} /live/{track}.mp4 /live/{track}.ts
    /live/{track}.webm /live/{track}.m3u8 /v1/openapi.json /v1/status /v1/status/topics /v1/peers /v1/peers/{peer}
    /v1/events /v1/repairs /v1/sites /v1/why/{what} /v1/wait/{condition} /v1/topics /v1/tracks /v1/tracks/{track}/tree
    /v1/tracks/{track}/offload /v1/tracks/{track}/lag /v1/tracks/{track}/sites /v1/tracks/{track}/subscribe
    /v1/tracks/{track}/follow /v1/problems"""
READ = {f"GET {path}" for path in READING.split() if path in PATHS}
USE = READ | {
    "PUT /v1/tracks/{track}/publish",
    "POST /v1/tracks/{track}/follow",
    "POST /v1/tracks/{track}/pause",
    "POST /v1/tracks/{track}/problem",
    "POST /v1/topics",
    "POST /v1/topics/{topic}",
    "DELETE /v1/topics/{topic}",
    "GET /v1/questions/{name}",
    "POST /v1/questions/{name}",
    "POST /v1/answers/{id}",
}
ROUTES = [f"{method.upper()} {path}" for path, methods in PATHS.items() for method in methods]
NOBODY = 65534


def status(client: http.client.HTTPConnection, route: str, headers: dict[str, str], query: str = "") -> int:
    """Asks for `route` with a name that is not valid, so that an admitted request is answered at once and changes nothing."""
    method, path = route.split()
    client.request(method, re.sub(r"\{\w+\}", "%ff", path) + query, headers=headers)
    found = client.getresponse().status
    client.close()
    return found


def tcp(node: Process) -> http.client.HTTPConnection:
    return http.client.HTTPConnection("127.0.0.1", node.port, timeout=90)


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


def statuses(node: Process, headers: dict[str, str], query: str = "") -> dict[str, int]:
    with ThreadPoolExecutor(len(ROUTES)) as pool:
        return dict(zip(ROUTES, pool.map(lambda route: status(tcp(node), route, headers, query), ROUTES), strict=True))


def admitted(found: dict[str, int]) -> set[str]:
    return {route for route, code in found.items() if code not in (401, 403, 405)}


def test_each_token_has_exactly_its_rights(mesh: Mesh) -> None:
    a = mesh.add("a", "--log", "debug")
    for headers in ({}, bearer(FULL[:-1]), bearer("")):
        assert set(statuses(a, headers).values()) == {401}
    for token, routes in ((READ_ONLY, READ), (FULL, USE)):
        assert admitted(statuses(a, bearer(token))) == routes
        assert admitted(statuses(a, {}, f"?token={token}")) == routes
    shown = json.dumps([a.call("GET", "/v1/config"), a.call("GET", "/v1/log/lines")]) + a.log.read_text()
    assert "0123456789abcde" not in shown


def test_the_names_that_nodes_use_among_themselves_are_the_owners(mesh: Mesh) -> None:
    a = mesh.add("a")
    for route in (
        "GET /v1/topics?once=true&filter=%24banyan/%23",
        "POST /v1/topics/%24banyan/sessions/x",
        "GET /v1/questions/banyan/lesson/room",
        "POST /v1/questions/%24banyan/session",
    ):
        assert status(tcp(a), route, bearer(FULL)) == 403, route
    assert status(a.connect(), "GET /v1/topics?once=true&filter=%24banyan/%23", {}) == 200


def test_the_password_beside_tokens_only_shows(mesh: Mesh) -> None:
    a = mesh.add("a", "--http-password", "secret")
    assert admitted(statuses(a, {})) == set()
    shown = admitted(statuses(a, {}, "?key=secret"))
    assert "GET /v1/library" in shown and "GET /v1/topics" not in shown and not shown & (USE - READ)
    assert admitted(statuses(a, bearer(FULL))) == USE


def test_only_an_admitted_site_may_use_a_token(mesh: Mesh) -> None:
    a = mesh.add("a", "--http-origin", "https://intranet.example")
    for site, codes in (("https://intranet.example", [204, 200]), ("https://other.example", [401, 403])):
        origin = {"Origin": site}
        asked = status(tcp(a), "OPTIONS /v1/topics/a", origin | {"Access-Control-Request-Method": "POST"})
        assert [asked, status(tcp(a), "POST /v1/topics/a", origin | bearer(FULL))] == codes


def test_tokens_follow_their_file_and_streams_end_with_them(mesh: Mesh) -> None:
    a = mesh.add("a")
    new = "new+0123456789/abcdef=="
    with banyan.Node(a.url, token=READ_ONLY) as old, old.listen("a") as revoked:
        with banyan.Node(a.url, token=FULL) as node, node.publish("t") as publisher:
            a.tokens.write_text(f"{FULL}\n{new} read-only\n")
            with pytest.raises(banyan.Error) as refused:
                next(revoked)
            assert refused.value.code == "token_wanted"
            publisher.send("it has kept its token")
    assert status(tcp(a), "GET /v1/status", {}, f"?token={new}") == 200
    a.tokens.write_text(f"{new} read-write\n")
    a.process.send_signal(signal.SIGHUP)
    until("the error is told", lambda: "line 1" in a.log.read_text())
    assert status(tcp(a), "GET /v1/status", bearer(FULL)) == 200 and new not in a.log.read_text()
    a.tokens.unlink()
    # An answer that is under way at that moment would be cut off.
    until("no token is left", lambda: "tokens=0" in a.log.read_text())
    assert status(tcp(a), "GET /v1/status", bearer(FULL)) == 401


def test_a_publisher_and_a_follower_move_to_a_new_token_without_a_gap(
    mesh: Mesh, rng: random.Random, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = mesh.add("a")
    file, new = mesh.folder / "token", "new-0123456789abcdef"
    file.write_text(FULL)
    monkeypatch.delenv("BANYAN_TOKEN", raising=False)
    monkeypatch.setenv("BANYAN_TOKEN_FILE", str(file))
    gaps: list[banyan.Gap] = []
    mode, keep = rng.choice(["live", "reliable"]), rng.choice([None, "10m"])
    with (
        banyan.Node(a.url) as node,
        node.follow("t", start="oldest", on_gap=gaps.append) as objects,
        node.publish("t", mode="live" if mode == "live" else "reliable", keep=keep) as publisher,
    ):

        def exchange() -> str:
            """Passes some objects, and returns their publication."""
            payloads = [rng.randbytes(rng.randrange(3000)) for _ in range(rng.randrange(1, 20))]
            for payload in payloads:
                publisher.send(payload)
            got = [next(objects) for _ in payloads]
            assert [each.payload for each in got] == payloads
            return got[-1].position.partition(":")[0]

        first = exchange()
        file.write_text("")
        node.put("a", "while the file is rewritten", wait=0)
        # As where one secret is mounted for both, the program has the new token before its node.
        file.write_text(new)
        a.tokens.write_text(f"{FULL}\n{new}\n")
        until("the publisher has moved", lambda: exchange() != first)
        a.tokens.write_text(f"{new}\n")
        until("the old token is gone", lambda: "tokens=1" in a.log.read_text())
        exchange()
    assert gaps == []


@pytest.mark.parametrize(("text", "mode"), [("short\n", 0o600), (f"{FULL}\n{FULL} read-only\n", 0o600), (FULL, 0o644)])
def test_no_node_starts_with_a_bad_file_of_tokens(mesh: Mesh, text: str, mode: int) -> None:
    tokens, settings = mesh.folder / "tokens", mesh.folder / "settings.toml"
    tokens.write_text(text)
    tokens.chmod(mode)
    settings.write_text(f'http = "127.0.0.1:0"\nhttp-token-file = "{tokens}"\n')
    checked = subprocess.run([PROGRAM, "config", "check", settings], capture_output=True, text=True)
    assert checked.returncode == 2 and "http-token-file" in checked.stderr and FULL not in checked.stderr


def connect_as(node: Process, group: int) -> http.client.HTTPConnection:
    os.setegid(group)
    os.seteuid(NOBODY)
    try:
        return node.connect()
    finally:
        os.seteuid(0)
        os.setegid(0)


def test_the_group_of_the_socket_may_use_and_not_administer(mesh: Mesh) -> None:
    if os.geteuid() != 0:
        skip("root, to be another user")
    a, b = mesh.add("a", "--socket-group", "4711"), mesh.add("b")
    assert admitted({route: status(connect_as(a, 4711), route, {}) for route in ROUTES}) == USE
    assert status(a.connect(), "GET /v1/keys", {}) == 200
    # Another user may be unable to reach the checkout.
    doctor = [shutil.copy(PROGRAM, mesh.folder / "program"), "doctor", "--socket", a.socket]
    assert subprocess.run(doctor, user=NOBODY, group=4711, cwd="/", capture_output=True).returncode == 5
    for node, group in ((a, NOBODY), (b, 4711)):
        with pytest.raises(PermissionError):
            connect_as(node, group)
