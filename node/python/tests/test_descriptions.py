"""The OpenAPI document and the packaging, as the tools of their formats see them."""

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import banyan
import yaml  # type: ignore[import-untyped]
from lab import FULL, PROGRAM, ROOT, Mesh, needs

PACKAGING = ROOT / "docs/packaging"
GENERATED_CLIENT = """
import io, sys
from client import AuthenticatedClient
from client.api.default import get_status, post_topics, post_topics_topic, put_tracks_track_publish
from client.models import BatchRequest, NewMessage
from client.types import File

node = AuthenticatedClient(sys.argv[1], token=sys.argv[2], httpx_args={"trust_env": False})
assert get_status.sync(client=node).data.label == "a"
assert post_topics_topic.sync("a/b", client=node, body=File(io.BytesIO(b"one")), retain="true").data.topic == "a/b"
batch = BatchRequest([NewMessage("a/c", payload="two", retain=True)])
assert len(post_topics.sync(client=node, body=batch).data.written) == 1
lines = File(io.BytesIO(b"1\\n2\\n"))
assert put_tracks_track_publish.sync("a/t", client=node, body=lines, framing="lines").data.objects == 2
"""


def run(*words: str | Path, folder: Path | None = None) -> str:
    ended = subprocess.run(words, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert ended.returncode == 0, ended.stdout
    return ended.stdout


def test_the_openapi_document_is_valid() -> None:
    run("openapi-spec-validator", ROOT / "docs/openapi.json")


def test_a_generated_client_writes_and_publishes(mesh: Mesh) -> None:
    a = mesh.add("a")
    (mesh.folder / "generator.yml").write_text("post_hooks: []\n")
    words = ["generate", "--meta", "none", "--config", "generator.yml", "--output-path", "client"]
    said = run("openapi-python-client", *words, "--path", ROOT / "docs/openapi.json", folder=mesh.folder)
    assert "will not be generated" not in said and "Unable to" not in said
    run(sys.executable, "-c", GENERATED_CLIENT, a.url, FULL, folder=mesh.folder)
    with banyan.Node(a.socket) as node:
        assert [value.text for value in node.listen("a/#", once=True)] == ["one", "two"]


def test_the_manifests_and_the_compose_file_fit_their_schemas() -> None:
    run("kubernetes-validate", "--strict", *sorted(PACKAGING.glob("kubernetes*.yaml")))
    run("check-jsonschema", "--builtin-schema", "vendor.compose-spec", PACKAGING / "compose.yaml")


def test_the_manifest_keeps_the_data_of_a_node_through_a_rollout() -> None:
    documents = yaml.safe_load_all((PACKAGING / "kubernetes.yaml").read_text())
    [pod] = [each["spec"]["template"]["spec"] for each in documents if each["kind"] == "DaemonSet"]
    [name] = [each["name"] for each in pod["containers"][0]["volumeMounts"] if each["mountPath"] == "/var/lib/banyan"]
    assert ["hostPath" in volume for volume in pod["volumes"] if volume["name"] == name] == [True]


def test_systemd_understands_the_units(tmp_path: Path) -> None:
    units = [tmp_path / "banyan.service", tmp_path / "app.service"]
    for unit in units:
        text = (PACKAGING / unit.name).read_text()
        unit.write_text(text.replace("/usr/bin/banyan", PROGRAM).replace("/opt/app/bin/python", sys.executable))
    (tmp_path / "banyan.service.d").mkdir()
    shutil.copy(PACKAGING / "users.conf", tmp_path / "banyan.service.d")
    needs("systemd-analyze")
    said = run("systemd-analyze", "verify", "--man=no", *units)
    assert str(tmp_path) not in said


def test_pip_installs_the_package_from_a_git_url(tmp_path: Path) -> None:
    needs("git")
    shutil.copytree(ROOT / "node/python", tmp_path / "repository/node/python")
    author = ("-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
    for words in (("init",), ("add", "."), (*author, "commit", "--message", "All")):
        run("git", *words, folder=tmp_path / "repository")
    url = f"git+file://{tmp_path}/repository#subdirectory=node/python"
    run("pip", "install", "--no-index", "--no-deps", "--no-build-isolation", "--target", tmp_path / "site", url)
    said = run(sys.executable, "-c", "import banyan; print(banyan.__file__)", folder=tmp_path / "site")
    assert said.startswith(f"{tmp_path}/site/") and (tmp_path / "site/banyan/py.typed").exists()


def test_the_package_has_the_version_of_the_node() -> None:
    project = tomllib.loads((ROOT / "node/python/pyproject.toml").read_text())["project"]
    assert project["version"] == tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
