"""Runs the cases of tests/topics/run.sh."""
import os, sys, traceback

import broker, durability, faults, figures, partners
from lab import Lab, Skipped

CASES = [figures.sensors, figures.many, figures.everybody, figures.questions, faults.cable, faults.killed, faults.show,
         partners.user, partners.clients, partners.short, partners.rate, partners.conformance,
         durability.kills, durability.persistent, broker.home, broker.disk, broker.limits]

banyan, work, *names = sys.argv[1:]
known = {case.__name__: case for case in CASES}
if set(names) - set(known):
    sys.exit("the cases are: " + " ".join(known))
failed, skipped = [], []
for name in names or known:
    print(f"\n== {name}: {known[name].__doc__}", flush=True)
    with Lab(banyan, f"{work}/{name}") as lab:
        try:
            known[name](lab)
        except Skipped as missing:
            print(f"SKIPPED: {name} needs {missing}")
            skipped.append(name)
            if os.environ.get("REQUIRE_TEST_TOOLS"):
                failed.append(name)
        except Exception:
            traceback.print_exc()
            lab.print_logs()
            failed.append(name)
sys.exit("FAILED: " + " ".join(failed) if failed else 77 if skipped else 0)
