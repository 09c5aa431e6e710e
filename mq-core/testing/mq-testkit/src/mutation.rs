//! Mutation testing: inserts mutants into a copy of the sources and compiles it, so that a test can show that it
//! catches them. `PROOF_MUTANT` activates one mutant at run time. Nothing that is shipped is ever compiled from such a
//! copy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cargo_metadata::Message;

use crate::process::{cargo_command, workspace};

/// The environment variable that names the active mutant.
pub const MUTANT_VARIABLE: &str = "PROOF_MUTANT";

/// This function is appended to each mutated crate.
const SWITCH_FUNCTION: &str = "
pub(crate) fn is_mutant_active(name: &str) -> bool {
    static ACTIVE: std::sync::LazyLock<Option<String>> = std::sync::LazyLock::new(|| std::env::var(\"PROOF_MUTANT\").ok());
    ACTIVE.as_deref() == Some(name)
}
";
/// What precedes the version of all crates in the workspace's `Cargo.toml`.
const BEFORE_VERSION: &str = "[workspace.package]\nversion = \"";

/// A change of one place in the sources.
#[derive(Clone, Copy, Debug)]
pub struct SourceEdit {
    pub file: &'static str,
    /// The replaced code. It must occur in the file exactly once.
    pub code: &'static str,
    /// The replacement. In it, `CODE` is the replaced code, and `MUTANT` is true while the mutant is active.
    pub change: &'static str,
}

impl SourceEdit {
    /// Changes the text of the file. Returns `None` if the code does not stand there exactly once.
    fn apply(&self, text: &str, mutant: &str) -> Option<String> {
        let (before, after) = text.split_once(self.code).filter(|(_, after)| !after.contains(self.code))?;
        let change =
            self.change.replace("CODE", self.code).replace("MUTANT", &format!("crate::is_mutant_active({mutant:?})"));
        Some([before, &change, after].concat())
    }
}

/// Returns the texts of the changed files by their paths. Each edit comes with the name of its mutant.
///
/// # Panics
/// When the code of an edit no longer stands where the edit says.
pub fn mutated_files<'e>(edits: impl Iterator<Item = (&'static str, &'e SourceEdit)>) -> BTreeMap<String, String> {
    let mut files = BTreeMap::<String, String>::new();
    let mut crate_roots = BTreeSet::new();
    for (mutant, edit) in edits {
        if let Some((folder, _)) = edit.file.split_once("/src/") {
            crate_roots.insert(format!("{folder}/src/lib.rs"));
        }
        let text = files.entry(edit.file.to_owned()).or_insert_with(|| read(edit.file));
        *text = edit.apply(text, mutant).unwrap_or_else(|| {
            panic!(
                "the mutant {mutant} does not apply: this code does not occur exactly once in {}:\n{}\n\
                 Update the code and the change of its edit to match the sources.",
                edit.file, edit.code
            )
        });
    }
    for root in crate_roots {
        files.entry(root).or_insert_with_key(|root| read(root)).push_str(SWITCH_FUNCTION);
    }
    files
}

/// Returns the command that runs one test of a test program. It plays the default sample, because only some cases catch a mutant.
#[must_use]
pub fn test_command(program: &Path, test: &str) -> Command {
    let mut command = Command::new(program);
    command.args(["--include-ignored", "--exact", test]).env_remove("TEST_SEED").env_remove("PROOF_SHARE");
    command
}

fn read(file: &str) -> String {
    fs::read_to_string(workspace().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Returns the workspace's manifest with a version of this copy's own. All copies share one build directory, in which
/// cargo tells crates apart by their version. With equal versions, cargo would reuse another copy's crate, which lacks
/// the mutants of this one.
fn manifest_of_copy(name: &str) -> String {
    let manifest = read("Cargo.toml");
    assert!(manifest.contains(BEFORE_VERSION), "Cargo.toml no longer has {BEFORE_VERSION:?}");
    // The published crates require each other's real version.
    let manifest = manifest.replace(concat!(", version = \"=", env!("CARGO_PKG_VERSION"), "\""), "");
    manifest.replace(BEFORE_VERSION, &format!("{BEFORE_VERSION}99.0.0-{name}+"))
}

/// Copies the sources to `target/{name}/sources`, changes the files there, and builds targets of cargo, such as
/// `["--bin", "mq"]`. Returns their programs in the same order.
///
/// # Panics
/// When the copy cannot be made or does not compile.
#[must_use]
pub fn build(
    name: &str,
    files: BTreeMap<String, String>,
    command: &[&str],
    cargo_targets: &[[&str; 2]],
) -> Vec<PathBuf> {
    let target = workspace().join("target");
    let copy = target.join(name).join("sources");
    let _ = fs::remove_dir_all(&copy);
    fs::create_dir_all(&copy).expect("the copy gets a directory");
    let entries = fs::read_dir(workspace()).expect("the workspace can be read").flatten();
    let sources =
        entries.filter(|entry| !["target", ".git", "node_modules"].iter().any(|other| entry.file_name() == *other));
    // The files keep their times, so that unchanged crates are not compiled again.
    let copied = Command::new("cp").arg("--archive").args(sources.map(|entry| entry.path())).arg(&copy).status();
    assert!(copied.is_ok_and(|status| status.success()), "the sources cannot be copied to {}", copy.display());
    for (file, text) in files.into_iter().chain([("Cargo.toml".to_owned(), manifest_of_copy(name))]) {
        fs::write(copy.join(&file), text).unwrap_or_else(|error| panic!("{file}: {error}"));
    }
    let output = cargo_command()
        .args(command)
        .args(["--quiet", "--offline", "--workspace"])
        .args(cargo_targets.as_flattened())
        .args(["--message-format", "json-render-diagnostics", "--target-dir"])
        .arg(target.join(name))
        // Dependencies are those of the real sources.
        .env("CARGO_BUILD_BUILD_DIR", &target)
        .current_dir(&copy)
        .stderr(Stdio::inherit())
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "the sources with mutants do not build: {}", copy.display());
    let program_of = |&[_, program_name]: &[&str; 2]| {
        let mut messages = Message::parse_stream(&output.stdout[..]).filter_map(Result::ok);
        let program = messages.find_map(|message| match message {
            Message::CompilerArtifact(artifact) if artifact.target.name == program_name => artifact.executable,
            _ => None,
        });
        PathBuf::from(program.expect("cargo names the program"))
    };
    cargo_targets.iter().map(program_of).collect()
}
