#!/usr/bin/env bash
# Writes the project of `berth init --rust` outside the checkout, with the git URL of the last commit. It must pass its tests, and the
# smoke test of `berth k6`. With --resolve, Cargo only resolves its dependencies. PROGRAMS is the folder that has `berth`.
set -euo pipefail
[[ $# == 1 || ($# == 2 && $2 == --resolve) ]] || { echo "usage: $0 PROGRAMS [--resolve]" >&2 && exit 2; }
berth=$(realpath "$1/berth")
cd "$(dirname "$0")/../.."
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/init-rust")
export CARGO_TARGET_DIR
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

"$berth" init --rust "$scratch/shop" --git "file://$PWD" --rev "$(git rev-parse HEAD)"
cp rust-toolchain.toml "$scratch"
cd "$scratch/shop"
cargo generate-lockfile

crates=$(cargo tree --no-default-features --edges normal --prefix none)
if grep -E '^berth-(local|gateway|client)' <<<"$crates"; then
  echo "the node's image would compile these crates, which a node never runs" >&2
  exit 1
fi
(($# == 1)) || exit 0

# The Dockerfile's own command.
eval "$(grep -o 'cargo build [^\]*' Dockerfile)"
"$CARGO_TARGET_DIR/dist/shop-node" --version

# Without optimization, the build takes a fraction of the time. Both commands compile the same libraries.
plain=(--config 'profile.dev.package."*".opt-level=0' --config profile.dev.debug=false)
cargo test "${plain[@]}" --lib
cargo build "${plain[@]}" --bins

# The cluster stops when this script ends, because its input then closes.
coproc "$CARGO_TARGET_DIR/debug/shop" --fixture
read -r addresses <&"${COPROC[0]}"
url=$(cut -d '"' -f 4 <<<"$addresses")
"$CARGO_TARGET_DIR/debug/shop" k6 load --url "$url" | tee written
grep -q 'It sends 2 of 2 commands' written
BASE_URL=$url k6 run --address "" --no-usage-report --quiet --env=P95_MS=60000 load/smoke.js
