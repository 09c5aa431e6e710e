//! Finds the servers of other projects that tests start, and rejects a test that does not say that it needs one.
//!
//! `cargo test` has to pass on a machine with only Rust. A test that forgets its `#[ignore]` would pass on its author's machine, so
//! these functions fail for it on every machine.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use mq_test_support::workspace;

const INSTALL_HINT: &str = "`make servers` installs it";

static IS_ALLOWED: AtomicBool = AtomicBool::new(false);

/// Lets this process start any server. It is for programs that are not tests, such as benchmarks.
pub fn allow_all() {
    IS_ALLOWED.store(true, Ordering::Relaxed);
}

/// Fails unless this process runs ignored tests. `need` names what the caller is about to use, such as `"PostgreSQL"`.
///
/// nextest starts each ignored test with `--ignored`, and `cargo test` passes on the options of its user.
pub fn ensure_declared(need: &str) -> Result<()> {
    let runs_ignored_tests = std::env::args_os().any(|option| option == "--ignored" || option == "--include-ignored");
    ensure!(
        runs_ignored_tests || IS_ALLOWED.load(Ordering::Relaxed),
        "this test needs {need}, but does not say so: add #[ignore = \"needs {need}\"] to it"
    );
    Ok(())
}

/// Like [`ensure_declared`], for a caller that returns no error.
///
/// # Panics
///
/// Panics unless this process runs ignored tests.
pub fn assert_declared(need: &str) {
    ensure_declared(need).unwrap_or_else(|error| panic!("{error}"));
}

/// Returns the path of one of the system's programs. Debian keeps servers outside of a user's PATH.
pub fn system_program(name: &str) -> Result<String> {
    ensure_declared(name)?;
    let mut directories: Vec<PathBuf> =
        std::env::var_os("PATH").map(|path| std::env::split_paths(&path).collect()).unwrap_or_default();
    directories.push("/usr/sbin".into());
    if let Ok(versions) = std::fs::read_dir("/usr/lib/postgresql") {
        directories.extend(versions.flatten().map(|version| version.path().join("bin")));
    }
    let found = directories.into_iter().map(|directory| directory.join(name)).find(|path| path.is_file());
    let path = found.with_context(|| format!("there is no {name} on this machine; {INSTALL_HINT}"))?;
    Ok(path.display().to_string())
}

/// Returns the path of a program from the conda-forge environment of `mq-core/testing/environment.yaml`.
pub fn conda_program(name: &str) -> Result<String> {
    ensure_declared(name)?;
    let path = workspace().join("target/servers/bin").join(name);
    ensure!(path.is_file(), "{} is not there; {INSTALL_HINT}", path.display());
    Ok(path.display().to_string())
}

/// Returns the first words of the command for a server from Debian 13, such as `sbin/pgbouncer`.
///
/// Its package is unpacked with all its libraries, so it needs its own loader.
pub fn debian_command(program: &str) -> Result<Vec<String>> {
    ensure_declared(program)?;
    let root = workspace().join("target/servers-debian/usr");
    let libraries = root.join(format!("lib/{}-linux-gnu", std::env::consts::ARCH));
    let files =
        std::fs::read_dir(&libraries).with_context(|| format!("{} is not there; {INSTALL_HINT}", root.display()))?;
    let loader = files.flatten().find(|file| file.file_name().as_encoded_bytes().starts_with(b"ld-linux"));
    let loader = loader.with_context(|| format!("{} has no loader", libraries.display()))?;
    let words = [loader.path(), "--library-path".into(), libraries, root.join(program)];
    Ok(words.map(|word| word.display().to_string()).to_vec())
}
