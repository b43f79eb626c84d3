#!/usr/bin/env bash
# The crates as a user gets them. Packages the workspace, unpacks the crates outside of the checkout, installs the program from them,
# and builds and runs an example as a program of its own. Uncommitted changes are packaged too.
#
#   tests/release/crates.sh
#
# The builds are unoptimised, and share the dependencies in the checkout's target folder.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
fail() { echo "FAILED: $*" >&2; exit 1; }

# Cargo's own check of the packages would build every crate once more.
cargo package --locked --workspace --exclude banyan-tests --exclude banyan-testkit --exclude banyan-test-tools --allow-dirty --no-verify --target-dir "$work/packed"
cd "$work"
patches=
for archive in packed/package/*.crate; do
    folder=$(basename "$archive" .crate)
    crate=${folder%-*}
    tar -xzf "$archive"
    mv "$folder" "$crate"
    for file in README.md LICENSE-APACHE LICENSE-MIT; do
        [[ -f $crate/$file && $(wc -l <"$crate/$file") -gt 3 ]] || fail "$crate lacks $file"
    done
    patches+="$crate = { path = \"$work/$crate\" }"$'\n'
done

# Every file that a source includes must be in the same package, also for tests, which are not built here.
while IFS=: read -r source call; do
    included=$(realpath -m "$(dirname "$source")/${call#*\"}")
    [[ $included == "$(realpath "${source%%/*}")"/* && -e $included ]] || fail "$source includes $included"
done < <(grep -rEo --include='*.rs' 'include_(str|bytes)!\((concat!\()?"[^"]*' banyan-*)

mkdir -p user/src
cp banyan-node/examples/clock.rs user/src/main.rs
cat >user/Cargo.toml <<'END'
[package]
name = "user-of-banyan"
edition = "2024"

[dependencies]
banyan-node = "*"
tokio = { version = "1", features = ["macros", "rt-multi-thread", "time"] }
END

# The unpacked crates stand in for a registry. With the checkout's profile and environment, its dependencies need no second build.
cp -r "$root/.cargo" .
{
    printf '[workspace]\nresolver = "3"\nmembers = ["banyan-node", "user"]\n[patch.crates-io]\n%s' "$patches"
    sed -n '/^\[profile\.dev\]/,/^\[profile\.test\]/p' "$root/Cargo.toml" | sed '$d'
} >Cargo.toml
# The packaged lock file has the versions of all dependencies. Its entries for the sibling crates must name their folders.
cp banyan-node/Cargo.lock .
cargo update --workspace

cargo install --locked --debug --path banyan-node --root installed
installed/bin/banyan demo --nodes 4 --kill 1 --seconds 3 --format json
said=$(cargo run --locked -p user-of-banyan)
echo "$said"
[[ $said == *"object 4: 4 s"*"the end: Complete" ]] || fail "the example has not received its track"
