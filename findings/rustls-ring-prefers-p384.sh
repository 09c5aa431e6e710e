#!/usr/bin/env bash
# rustls 0.23.49: the default provider of its ring backend lists P-384 as its first key exchange group, before X25519 and P-256. So two
# rustls peers with default settings agree on P-384, which ring computes about ten times as slowly as either of the others.
#
# Output seen: "default order: [secp384r1, X25519, secp256r1]", then the time of one key exchange in each group. Needs cargo.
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
rustls = { version = "=0.23.49", default-features = false, features = ["ring", "std"] }

[profile.dev.package.ring]
opt-level = 3
TOML
cat >src/main.rs <<'RUST'
#[allow(deprecated)]
fn main() -> Result<(), rustls::Error> {
    let groups = rustls::crypto::ring::default_provider().kx_groups;
    println!("default order: {:?}", groups.iter().map(|group| group.name()).collect::<Vec<_>>());
    for group in groups {
        let peer = group.start()?;
        let start = std::time::Instant::now();
        for _ in 0..200 {
            group.start()?.complete(peer.pub_key())?;
        }
        println!("{:?}: {} µs", group.name(), start.elapsed().as_micros() / 200);
    }
    Ok(())
}
RUST
cargo run --quiet | tee output
grep -qxF 'default order: [secp384r1, X25519, secp256r1]' output
