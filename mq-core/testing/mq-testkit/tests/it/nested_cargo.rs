//! Builds that a test starts. `cargo_command` explains why their environment matters.

use std::fs;
use std::process::Command;

use mq_testkit::process::cargo_command;

/// Two of the variables that the build script of ring 0.17.14 watches.
const BUILD_SCRIPT: &str = r#"fn main() {
    println!("cargo:rerun-if-env-changed=CARGO_MANIFEST_DIR");
    println!("cargo:rerun-if-env-changed=CARGO_PKG_NAME");
}"#;

#[test]
fn build_from_a_test_reuses_the_build_from_a_shell() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name);
    fs::write(path("Cargo.toml"), "package.name = 'sample'\nlib.path = 'lib.rs'\n[workspace]").unwrap();
    fs::write(path("lib.rs"), "").unwrap();
    fs::write(path("build.rs"), BUILD_SCRIPT).unwrap();
    let compiles = |cargo: &mut Command| {
        cargo.args(["build", "--offline", "--manifest-path"]).arg(path("Cargo.toml"));
        let output = cargo.arg("--target-dir").arg(path("target")).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{log}");
        log.contains("Compiling")
    };

    assert!(compiles(Command::new("cargo").env_remove("CARGO_MANIFEST_DIR").env_remove("CARGO_PKG_NAME")));
    assert!(!compiles(&mut cargo_command()));
    assert!(compiles(&mut Command::new("cargo")), "the test's own environment no longer causes a build");
}
