"""Files, from Python."""

import asyncio
import os
import pickle

import banyan
import pytest
from lab import FULL, PATIENCE_S, Mesh, Process


def add(mesh: Mesh, name: str, *flags: str) -> Process:
    (library := mesh.folder / f"{name}.library").mkdir()
    return mesh.add(name, "--library", str(library), *flags)


def test_send_has_progress_and_a_result_for_each_node(mesh: Mesh) -> None:
    a, b = mesh.add("a"), add(mesh, "b", "--library-accept", "all")
    add(mesh, "c")
    (folder := mesh.folder / "model").mkdir()
    (folder / "weights").write_bytes(content := os.urandom(3_000_000))
    (folder / "notes.tmp").write_text("not this")
    reports: list[banyan.Transfer] = []
    with banyan.Node(a.socket) as node:
        sent = node.send(folder, to="b", exclude="*.tmp", on_progress=reports.append, timeout=PATIENCE_S)
        [receiver] = sent.receivers
        assert (receiver.node, receiver.ok, receiver.changed, reports[-1]) == ("b", True, True, sent)
        assert receiver.bytes == sent.bytes_total > 0
        assert (mesh.folder / "b.library/model/weights").read_bytes() == content
        assert not (mesh.folder / "b.library/model/notes.tmp").exists()

        with pytest.raises(banyan.Incomplete) as incomplete:
            asyncio.run(banyan.AsyncNode(a.socket).send(folder, exclude=["*.tmp"]))
        outcomes = {each.node: (each.outcome, bool(each.reason)) for each in incomplete.value.transfer.receivers}
        assert outcomes == {"b": ("done", False), "c": ("refused", True)}
        with pytest.raises(banyan.Error, match="missing"):
            node.send(mesh.folder / "missing")

        with pytest.raises(banyan.Error, match="standing=True") as unknown:
            node.send(folder, to="nobody")
        assert "--" not in str(unknown.value)

        (folder / "weights").unlink()
        assert node.send(folder, to="b").receivers[0].ok
        with pytest.raises(banyan.Error, match="has no files"):
            node.send(folder, to="b", exclude="*.tmp", delete=True)
        assert (mesh.folder / "b.library/model/weights").exists()
        node.send(folder, to="b", delete=True)
        assert not (mesh.folder / "b.library/model/weights").exists()

        b.halt()
        with pytest.raises(banyan.Timeout) as late:
            node.send(folder, to="b", timeout=1)
        assert isinstance(pickle.loads(pickle.dumps(late.value)), banyan.Incomplete)
    with banyan.Node(a.url, token=FULL) as node, pytest.raises(banyan.Error, match="owner"):
        node.send(folder)


def test_a_later_node_waits_for_a_standing_transfer(mesh: Mesh) -> None:
    a = mesh.add("a")
    add(mesh, "b", "--library-accept", "all")
    (folder := mesh.folder / "model").mkdir()
    (folder / "weights").write_text("1")
    with banyan.Node(a.socket) as node:
        node.send(folder, standing=True, timeout=PATIENCE_S)
    with banyan.Node(add(mesh, "c", "--library-accept", "all").url, token=FULL) as node:
        node.wait_for_transfer("model", timeout=PATIENCE_S)
        assert (mesh.folder / "c.library/model/weights").read_text() == "1"
        with pytest.raises(banyan.Timeout, match="other"):
            node.wait_for_transfer("other", timeout=0.2)
