#!/usr/bin/env bash
# getrandom 0.4.3 on x86_64-unknown-linux-gnu: /dev/urandom is meant as a fallback for kernels without the system call. But the crate
# finds the C function with dlsym, which finds nothing in a program that is linked with +crt-static. So such a program always opens
# /dev/urandom, and gets no random bytes in a root without /dev. The documented backend linux_getrandom avoids that.
#
# Output seen: "default: Err(Some(2)); linux_getrandom: Ok(())". Needs cargo, glibc's static library and user namespaces.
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
getrandom = "=0.4.3"
TOML
cat >src/main.rs <<'RUST'
fn main() {
    print!("{:?}", getrandom::fill(&mut [0; 16]).map_err(|error| error.raw_os_error()));
}
RUST
host=$(rustc --print host-tuple)
in_empty_root() {
    RUSTFLAGS="-C target-feature=+crt-static $1" cargo build --quiet --target "$host"
    unshare --map-root-user --root "target/$host/debug" /finding
}
echo "default: $(in_empty_root ''); linux_getrandom: $(in_empty_root '--cfg getrandom_backend="linux_getrandom"')" | tee output
grep -qxF 'default: Err(Some(2)); linux_getrandom: Ok(())' output
