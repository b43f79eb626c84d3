"""The table of cases that also tests the Rust state machine."""

import json
from typing import Any

import pytest
from banyan._resume import Resume
from lab import ROOT

CASES = json.loads((ROOT / "node/proto/src/relay/history/resume/cases.json").read_text())
# Python has no publisher that reads from disk, and no standby.
OURS = [case for case in CASES if not case.get("stored") and not case.get("standby")]


@pytest.mark.parametrize("case", OURS, ids=lambda case: case["name"])
def test_a_fault_leads_to_the_step_of_the_table(case: dict[str, Any]) -> None:
    resume = Resume()
    for at_ms, event, step in case["steps"]:
        if event == "accepted":
            resume.on_accepted()
        else:
            assert resume.on_fault(at_ms / 1000, event) == step, (at_ms, event)
    assert resume.has_broken_off == case.get("broken_off", False)
