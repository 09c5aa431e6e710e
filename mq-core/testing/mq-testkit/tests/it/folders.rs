//! Checks the folders of `mq-broker`, `mq-server` and `txn-sdk` against the drawings in docs/ARCHITECTURE.md: a path in their code
//! must not lead to a higher folder. In the broker, only `remoting/` may know the frames of clients, and the reader hides the archive.

use std::fs;
use std::path::{Path, PathBuf};

const PAGE: &str = include_str!("../../../../../docs/ARCHITECTURE.md");
const BROKER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../server/mq-broker/src");
const SERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../server/mq-server/src");
const SDK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../txn/txn-sdk/src");
/// The crates with a drawing, and their sources.
const LAYERED_CRATES: [(&str, &str); 3] = [("mq-broker", BROKER), ("mq-server", SERVER), ("txn-sdk", SDK)];
/// The roots of a crate lie above all its folders, and are not drawn.
const ROOTS: [&str; 2] = ["lib", "main"];

/// The files below `remoting/` that call name servers or other brokers, which they do in frames.
const CALLERS: [&str; 7] = [
    "background/cluster.rs",
    "background/drain/",
    "background/expansion.rs",
    "background/follower/",
    "background/rate_claims.rs",
    "background/registration.rs",
    "peers/routes.rs",
];

/// The beginnings of the paths whose code may know the archive.
const ARCHIVE_USERS: [&[&str]; 6] = [
    &["broker/reader/"],
    // Configuration, and the opening of the archive.
    &[
        "config/",
        "lib.rs",
        "broker/archive",
        "broker/live.rs",
        "broker/log.rs",
        "broker/mod.rs",
        "broker/shared_settings.rs",
    ],
    // Metrics.
    &["background/metrics/", "service/operators/runtime.rs"],
    // The uploader, and the control records that a restore needs.
    &[
        "background/archive.rs",
        "background/mod.rs",
        "broker/control_records.rs",
        "control/archive_rules.rs",
        "control/mod.rs",
    ],
    // Retention.
    &[
        "background/archive_expiry.rs",
        "background/carry.rs",
        "background/holders.rs",
        "background/pins.rs",
        "background/retention",
        "background/topic_retention.rs",
        "background/unread.rs",
        "broker/retention_state.rs",
        "broker/standby.rs",
        "broker/topic_expiry.rs",
    ],
    // Administration: a restore, the start and the end of uploads, and `mq tier`.
    &["node/", "service/operators/tier.rs"],
];

/// The folders and files in the drawing, from top to bottom.
fn drawn(package: &str) -> Vec<&'static str> {
    let (_, drawing) = PAGE.split_once(&format!("## Inside `{package}`\n\n```\n")).expect("the page draws the folders");
    let lines = drawing.lines().take_while(|line| *line != "```");
    let name = |line: &'static str| line.split(['/', '.']).next().expect("a split has a first part");
    lines.map(name).collect()
}

/// Every path in the code of `file` that leads to a higher folder, with its line. Names in `lib.rs` are for other
/// crates, and a group behind `crate::` hides its folders, so both count as higher.
fn upward_paths(folders: &[&str], file: &str, text: &str) -> Vec<String> {
    let depth = |folder: &str| folders.iter().position(|known| *known == folder);
    let modules: Vec<&str> = file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
    let own = depth(modules[0]).expect("every folder is drawn");
    let leads_up = |path: &str| {
        let steps: Vec<&str> = path.split("::").collect();
        let supers = steps.iter().take_while(|step| **step == "super").count();
        match steps[..] {
            ["crate", folder, ..] => depth(folder).is_none_or(|folder| folder < own),
            // The path leaves the file's own folder.
            _ if supers >= modules.len() => steps.get(supers).and_then(|name| depth(name)).is_some_and(|to| to < own),
            _ => false,
        }
    };
    let is_path_character = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == ':';
    let mut found = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let code = line.split("//").next().unwrap_or_default();
        let paths = code.split(|letter| !is_path_character(letter)).filter(|path| leads_up(path));
        found.extend(paths.map(|path| format!("{file}:{number}: {path}")));
    }
    found
}

/// Every line of `file` whose code names the type `word`, or a path through the module `word`.
fn uses(word: &str, file: &str, text: &str) -> Vec<String> {
    let is_path_character = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == ':';
    let names = |path: &str| {
        let steps: Vec<&str> = path.split("::").collect();
        // A variable may have the name of a module.
        steps.contains(&word) && (steps.len() > 1 || word.starts_with(char::is_uppercase))
    };
    let is_found =
        |line: &str| line.split("//").next().unwrap_or_default().split(|letter| !is_path_character(letter)).any(names);
    (1..)
        .zip(text.lines())
        .filter(|(_, line)| is_found(line))
        .map(|(number, _)| format!("{file}:{number}: {word}"))
        .collect()
}

/// The files below `root`, each with its text.
fn sources(root: &str) -> Vec<(String, String)> {
    let source = |path: PathBuf| {
        (path.strip_prefix(root).unwrap().to_str().unwrap().to_owned(), fs::read_to_string(&path).unwrap())
    };
    files(Path::new(root)).into_iter().map(source).collect()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

#[test]
fn every_folder_is_drawn() {
    for (package, root) in LAYERED_CRATES {
        let entries = fs::read_dir(root).unwrap().map(|entry| entry.unwrap().path());
        let mut found: Vec<String> =
            entries.map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned()).collect();
        found.retain(|name| !ROOTS.contains(&name.as_str()));
        found.sort();
        let mut drawn = drawn(package);
        drawn.sort_unstable();
        assert_eq!(found, drawn, "a new folder needs a line in the drawing of docs/ARCHITECTURE.md");
    }
}

#[test]
fn folders_import_only_lower_folders() {
    let mut wrong = Vec::new();
    for (package, root) in LAYERED_CRATES {
        let folders = drawn(package);
        for (file, text) in sources(root).iter().filter(|(file, _)| !ROOTS.contains(&file.trim_end_matches(".rs"))) {
            wrong.extend(upward_paths(&folders, file, text));
        }
    }
    wrong.sort();
    assert!(wrong.is_empty(), "paths that lead up in the drawing of docs/ARCHITECTURE.md: {wrong:#?}");
}

#[test]
fn a_path_that_leads_up_is_found_by_file_and_line() {
    let folders = ["wire", "broker", "peers", "tables", "stats"];
    let text = "\
use super::journal::Journal;
use crate::stats::Stats;
use crate::broker::Broker; // crate::wire
use crate::Connection;
use crate::{peers, stats};
pub(crate) fn f(of: &super::super::peers::Of) -> crate::tables::Of {
    super::super::stats::of();
    super::wire()
}
";
    assert_eq!(
        upward_paths(&folders, "tables/offsets.rs", text),
        [
            "tables/offsets.rs:3: crate::broker::Broker",
            "tables/offsets.rs:4: crate::Connection",
            "tables/offsets.rs:5: crate::",
            "tables/offsets.rs:6: super::super::peers::Of",
        ]
    );
    assert_eq!(upward_paths(&folders, "tables/mod.rs", "super::peers::of()"), ["tables/mod.rs:1: super::peers::of"]);
}

#[test]
fn only_remoting_knows_frames_and_response_codes() {
    let mut wrong = Vec::new();
    for (file, text) in sources(BROKER) {
        if !file.starts_with("remoting/") && !CALLERS.iter().any(|caller| file.starts_with(caller)) {
            wrong.extend(["Command", "response", "codes"].into_iter().flat_map(|word| uses(word, &file, &text)));
        }
    }
    assert!(wrong.is_empty(), "the service and the folders below it take and return typed values: {wrong:#?}");
}

#[test]
fn handlers_reach_the_broker_only_through_the_service() {
    let handlers: Vec<_> =
        sources(BROKER).into_iter().filter(|(file, _)| file.starts_with("remoting/handlers/")).collect();
    assert!(!handlers.is_empty());
    let wrong: Vec<_> = handlers.iter().flat_map(|(file, text)| uses("Broker", file, text)).collect();
    assert!(wrong.is_empty(), "a rule of a request belongs into service/: {wrong:#?}");
}

#[test]
fn code_that_serves_messages_does_not_know_the_archive() {
    let allowed = ARCHIVE_USERS.concat();
    let mut wrong = Vec::new();
    for (file, text) in sources(BROKER) {
        if allowed.iter().any(|user| file.starts_with(user)) {
            continue;
        }
        for (number, line) in (1..).zip(text.lines()) {
            let code = line.split("//").next().unwrap_or_default().to_lowercase();
            if code.contains("archiv") || code.contains("mq_tier") {
                wrong.push(format!("{file}:{number}"));
            }
        }
    }
    assert!(wrong.is_empty(), "read messages through broker/reader/, which hides the archive: {wrong:#?}");
}

#[test]
fn a_frame_or_a_response_code_is_found_by_file_and_line() {
    let text = "\
use mq_protocol::command::{Command, Language};
let response = GroupCommand::new(); // Command, response::SUCCESS
fn f(response: Response) -> i32 { response::SUCCESS }
";
    assert_eq!(uses("Command", "a.rs", text), ["a.rs:1: Command"]);
    assert_eq!(uses("response", "a.rs", text), ["a.rs:3: response"]);
}
