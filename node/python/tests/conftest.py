import os
import random
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from lab import Mesh


@pytest.fixture
def mesh() -> Iterator[Mesh]:
    # The folders of pytest are too long for a socket, and closed to other users.
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        mesh = Mesh(Path(folder))
        yield mesh
        mesh.close()


def seeds() -> range:
    """The seed (`7`) or the range without its end (`0..100`) that BANYAN_SEEDS names, or else one fresh seed."""
    first, _, end = (os.environ.get("BANYAN_SEEDS") or str(random.randrange(2**32))).partition("..")
    named = range(int(first), int(end) if end else int(first) + 1)
    assert named, "BANYAN_SEEDS names no seed"
    return named


@pytest.fixture(params=seeds(), ids=lambda seed: f"BANYAN_SEEDS={seed}")
def rng(request: pytest.FixtureRequest) -> random.Random:
    return random.Random(request.param)
