#!/usr/bin/env bash
# ring 0.17.14: its build script asks cargo to watch CARGO_MANIFEST_DIR and CARGO_PKG_NAME. Cargo compares their values in its own
# environment, and sets both for the programs and tests that it runs. So if a test calls `cargo build`, ring and all its dependents
# are compiled again although no file has changed. The next build from a shell compiles them a third time.
#
# Output seen: "compilations of ring: first 1, repeated 0, nested 1, afterwards 1". Needs cargo and a C compiler.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir src
cat >Cargo.toml <<'TOML'
[package]
name = "finding"
edition = "2024"

[dependencies]
ring = "=0.17.14"
TOML
cat >src/main.rs <<'RUST'
fn main() {
    assert!(std::process::Command::new("cargo").arg("build").status().unwrap().success());
}
RUST
count() { cargo "$1" 2>log && grep -c 'Compiling ring' log; }
echo "compilations of ring: first $(count build), repeated $(count build), nested $(count run), afterwards $(count build)" | tee output
grep -qxF 'compilations of ring: first 1, repeated 0, nested 1, afterwards 1' output
