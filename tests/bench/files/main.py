"""Times the tools, and prints the tables. run.sh starts it: main.py BANYAN DISK HOSTS MBIT RUNS TOOLS FOLDER…"""

import filecmp
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import NamedTuple, NoReturn

import tools
from hosts import Failure, Host

#: From this share of busy processors on, a time says more about the machine than about the tool.
SATURATED = 0.8
#: The pause before the clock starts, in which daemons finish what they do after connecting.
SETTLE_SECONDS = 3


class Result(NamedTuple):
    """One run, or the medians of several."""

    seconds: float
    #: The processor time of the median receiver.
    receiver_seconds: float
    #: The share of the whole machine's processor time that was used, also by other programs.
    load: float


def list_files(folder: Path) -> list[Path]:
    """The regular files below a folder, relative to it. Not every tool carries links and empty folders."""
    paths = (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)
    return sorted(path.relative_to(folder) for path in paths if path.is_file() and not path.is_symlink())


def machine_ticks() -> tuple[int, int]:
    """The idle and the total time of all processors so far."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def measure(prepare: Callable[[list[Host]], tools.Send], hosts: list[Host], folder: Path, files: list[Path]) -> Result:
    """One run, from files on the source's disk until they are on all disks. Raises `Failure` if a copy differs."""
    source, *receivers = hosts
    send = prepare(hosts)
    time.sleep(SETTLE_SECONDS)
    for file in files:
        (source.payload / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(folder / file, source.payload / file)
    sync = ["sync", "--file-system", str(source.files)]
    subprocess.run(sync, check=True)

    used_before = {host: host.processor_seconds() for host in receivers}
    idle_before, total_before = machine_ticks()
    start = time.monotonic()
    send(files)
    subprocess.run(sync, check=True)
    seconds = time.monotonic() - start
    idle, total = machine_ticks()
    used = median(host.processor_seconds() - used_before[host] for host in receivers)

    for host in receivers:
        filecmp.clear_cache()
        _, different, missing = filecmp.cmpfiles(folder, host.payload, files, shallow=False)
        if different or missing:
            raise Failure(f"{host.name} has no identical copy of {(different + missing)[0]}")
    return Result(seconds, used, 1 - (idle - idle_before) / max(total - total_before, 1))


def print_table(results: dict[str, list[Result]]) -> None:
    """Prints the medians of each tool's runs."""
    medians = {tool: Result(*map(median, zip(*runs, strict=True))) for tool, runs in results.items()}
    print("| tool | seconds | time ÷ Banyan's | a receiver's CPU seconds | the machine's CPU load |")
    print("|---|---|---|---|---|")
    for tool, (seconds, used, load) in medians.items():
        print(f"| {tool} | {seconds:.1f} | {seconds / medians['banyan'].seconds:.2f} | {used:.2f} | {load:.0%} |")
    if limited := [tool for tool, result in medians.items() if result.load >= SATURATED]:
        print(f"\n**The processors were the limit, not the links, for: {', '.join(limited)}.** Lower MBIT or HOSTS.")
    print(flush=True)


def time_out(*_: object) -> NoReturn:
    """Handles the alarm that bounds each run."""
    raise Failure("the run takes far longer than its links explain")


def main() -> None:
    """Lets the tools take turns, so that a slow phase of the machine does not fall on one of them."""
    banyan, disk = Path(sys.argv[1]), Path(sys.argv[2], "hosts")
    count, mbit, runs = int(sys.argv[3]), float(sys.argv[4]), int(sys.argv[5])
    chosen = ["banyan", *sys.argv[6].split()]
    folders = {Path(name): list_files(Path(name)) for name in sys.argv[7:]}
    known: dict[str, Callable[[list[Host]], tools.Send]] = {
        "banyan": lambda hosts: tools.banyan(hosts, banyan),
        "libtorrent": lambda hosts: tools.libtorrent(hosts, mbit),
        "syncthing": tools.syncthing,
        "tar-zstd": lambda hosts: tools.chain(hosts, is_compressed=True),
        "tar": lambda hosts: tools.chain(hosts, is_compressed=False),
    }
    for folder, files in folders.items():
        if not files:
            sys.exit(f"{folder} is not a folder with files")
    signal.signal(signal.SIGALRM, time_out)

    print(f"{count} hosts on links of {mbit:g} Mbit/s share {os.cpu_count()} cores. Runs for each median: {runs}.\n")
    for folder, files in folders.items():
        megabytes = sum((folder / file).stat().st_size for file in files) / 1e6
        copy_seconds = megabytes * 8 / mbit
        results: dict[str, list[Result]] = {tool: [] for tool in chosen}
        for tool in list(results) * runs:
            hosts = [Host(number, disk) for number in range(1, count + 1)]
            signal.alarm(round(900 + 2 * count * copy_seconds))
            try:
                result = measure(known[tool], hosts, folder, files)
            except Failure as failure:
                sys.exit(f"FAILED: {tool} with {folder}: {failure}")
            signal.alarm(0)
            for host in hosts:
                host.stop()
            shutil.rmtree(disk)
            results[tool].append(result)
            print(f"{folder}, {tool}: {result.seconds:.1f} s at a load of {result.load:.0%}", file=sys.stderr)
        size = f"{megabytes:,.1f} MB in {len(files):,} file(s)"
        print(f"`{folder.resolve().name}`: {size}, which a link carries in {copy_seconds:.1f} s.\n")
        print_table(results)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
