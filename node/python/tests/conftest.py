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


@pytest.fixture
def rng() -> random.Random:
    seed = int(os.environ.get("BANYAN_SEED") or random.randrange(2**32))
    print(f"BANYAN_SEED={seed}")
    return random.Random(seed)
