//! Compiles the crate again when `make pages` has built other pages, because the program carries them.

fn main() {
    println!("cargo::rerun-if-changed=web/built");
}
