#!/usr/bin/env bash
# Breaks the program on purpose, one way at a time: the simulator has to notice each.
#
#   tests/mutations/run.sh [mutation ...]
#
# A mutation is a patch beside this script. The lines before its first `diff` say what is broken, and where that must show:
#
#   Run: ARGUMENTS       a run of the simulator; at least one of these runs must violate safety
#   Slower: SCENARIO…    each of these scenarios must break a bound of speed or cost
#
# Without the mutation, the same runs must be clean. Everything happens in a copy of the tracked files, with a target folder of
# its own: cargo would take what was built of a broken copy for what a whole one needs. Exits 1 if a mutation stays unnoticed.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export CARGO_TARGET_DIR=$work/target
# A mutation may well make the machines spin.
limit_s=300
# Five of these seven seeds must be beyond a bound of the baseline, or three must miss a goal.
speed_seeds='--seeds 1..7 --quantile'

# The profile of the tests optimises the simulator, and little else.
compile() {
    (cd "$work/tree" && CARGO_INCREMENTAL=1 CARGO_PROFILE_TEST_CODEGEN_UNITS=256 cargo build --quiet --locked --profile test -p banyan-tests --bin sim)
}
# A mutation changes a few lines, so its build is incremental. rustc now and then panics on that, and then needs an empty cache.
build() {
    compile || { rm -rf "$CARGO_TARGET_DIR/debug/incremental" && compile; }
    cp "$CARGO_TARGET_DIR/debug/sim" "$work/sim"
}

# Says how many runs there were and how many showed a violation, then what the first of them said, and which bounds are broken.
# Fails if the runs are clean.
noticed() {
    local code=0
    # shellcheck disable=SC2086 # the arguments are words
    timeout "$limit_s" "$work/sim" $1 --quiet >"$work/log" 2>&1 || code=$?
    case $code in
        0) return 1 ;;
        8) sed -nE 's/^([0-9]+) runs of .*, ([0-9]+) violations.*/\2 of \1 runs/p' "$work/log"
           sed -nE '/^VIOLATED/{s/^VIOLATED (.*); replay: .* -- (.*)/    \1 [sim \2]/p;q}' "$work/log"
           sed -n 's/.*BROKEN: /    BROKEN: /p' "$work/log" ;;
        *) echo "sim $1 ended with code $code:" >&2; tail -n 3 "$work/log" >&2; exit 1 ;;
    esac
}

runs_of() { sed -n '/^diff /q; s/^Run: //p' "$1"; }
slower_of() { sed -n '/^diff /q; s/^Slower: //p' "$1" | tr ' ' '\n'; }

(($#)) || set -- "$here"/*.patch
patches=()
for name; do patches+=("$here/$(basename "$name" .patch).patch"); done

mkdir "$work/tree"
(cd "$here/../.." && git ls-files -z | tar --null -T - -c) | tar -x -C "$work/tree"
build
mapfile -t all < <(for patch in "${patches[@]}"; do
    runs_of "$patch"
    slower_of "$patch" | sed "s/\$/ $speed_seeds/"
done | sort -u)
for run in "${all[@]}"; do
    if what=$(noticed "$run"); then
        printf 'without any mutation, sim %s: %s\n' "$run" "$what" >&2
        exit 1
    fi
done
printf '%-24s clean: %d sets of runs\n' "none" "${#all[@]}"

missed=0
for patch in "${patches[@]}"; do
    name=$(basename "$patch" .patch)
    (cd "$work/tree" && git apply -C1 "$patch")
    build
    mapfile -t scenarios < <(slower_of "$patch")
    if ((${#scenarios[@]} == 0)); then
        found=
        while read -r run; do
            if found=$(noticed "$run"); then break; fi
        done < <(runs_of "$patch")
        printf '%-24s %s\n' "$name" "${found:-NOT NOTICED}"
        [[ -n $found ]] || missed=1
    fi
    for scenario in "${scenarios[@]}"; do
        # A violation of safety would say nothing about the bounds.
        found=$(noticed "$scenario $speed_seeds" | sed -n 's/^    BROKEN: //p') || found=
        printf '%-24s %-22s %s\n' "$name" "$scenario" "${found:-NOT NOTICED}"
        [[ -n $found ]] || missed=1
    done
    (cd "$work/tree" && git apply -C1 -R "$patch")
done
exit "$missed"
