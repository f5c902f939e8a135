#!/usr/bin/env bash
# Installs `berth` from the git URL of the last commit, and builds a user's crate that depends on that URL. It works outside the
# checkout, so that .cargo/config.toml does not apply. With --resolve, Cargo only resolves the crate's dependencies.
set -euo pipefail
[[ $* == "" || $* == --resolve ]] || { echo "usage: $0 [--resolve]" >&2 && exit 2; }
cd "$(dirname "$0")/../.."
url=file://$PWD
commit=$(git rev-parse HEAD)
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/from-git")
export CARGO_TARGET_DIR
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

mkdir -p "$scratch/user/src"
cp rust-toolchain.toml "$scratch"
cd "$scratch/user"
cat >Cargo.toml <<END
[package]
name = "user"
edition = "2024"

[dependencies]
berth-local = { git = "$url", rev = "$commit", default-features = false }
berth-node = { git = "$url", rev = "$commit", default-features = false }

# As in Berth, so that this build reuses the libraries.
[profile.quick]
inherits = "release"
opt-level = 0
lto = "off"
END
cat >src/main.rs <<END
use berth_node::entity::{Registry, kinds::Reminder};

fn main() -> std::process::ExitCode {
    berth_local::main_with(|| Registry::new().add(Reminder))
}
END
cargo generate-lockfile
(($# == 0)) || exit 0

cargo install --locked --profile quick --git "$url" --rev "$commit" --root "$scratch" berth-local
"$scratch/bin/berth" init shop
"$scratch/bin/berth" test shop/kinds
cargo run --profile quick -- --fixture </dev/null | grep adminUrl
