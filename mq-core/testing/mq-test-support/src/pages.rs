//! Finds the files of the workspace, for tests that compare the documentation with the code.

use std::fs;
use std::path::{Path, PathBuf};

/// Directories that tools fill.
const GENERATED: [&str; 3] = ["target", "node_modules", "dist"];

/// Returns the root directory of the workspace.
#[must_use]
pub fn workspace() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."))
}

/// Returns all files of the workspace, except those in hidden and generated directories.
#[must_use]
pub fn workspace_files() -> Vec<PathBuf> {
    files_under(workspace())
}

/// Returns the Markdown files among [`workspace_files`].
#[must_use]
pub fn markdown_pages() -> Vec<PathBuf> {
    workspace_files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "md")).collect()
}

fn files_under(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a readable directory") {
        let entry = entry.expect("a readable entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        let kind = entry.file_type().expect("a file type");
        if kind.is_file() {
            found.push(entry.path());
        } else if kind.is_dir() && !name.starts_with('.') && !GENERATED.contains(&name.as_str()) {
            found.extend(files_under(&entry.path()));
        }
    }
    found
}
