//! Checks that the manual and the READMEs show only code that tests run.
//!
//! The line before a block of a programming language names a file, from the root of the workspace. After
//! `<!-- from FILE -->`, the block's lines are consecutive lines of that file, except for their indentation. After
//! `<!-- run by FILE -->`, that file takes the block from the page and runs it.

use std::fs;
use std::path::Path;

use mq_test_support::{markdown_pages, workspace};

const LANGUAGES: [&str; 11] =
    ["go", "java", "javascript", "js", "kotlin", "lua", "py", "python", "rust", "ts", "typescript"];

/// What the line before a block says about it.
#[derive(Debug, PartialEq)]
enum Origin<'a> {
    Excerpt(&'a str),
    RunBy(&'a str),
    Unnamed,
}

#[derive(Debug, PartialEq)]
struct Block<'a> {
    /// The line of the opening fence, counted from 1.
    line_number: usize,
    language: &'a str,
    origin: Origin<'a>,
    /// The lines between the fences, without their indentation.
    code: Vec<&'a str>,
}

fn parse_origin(line: &str) -> Origin<'_> {
    let file_after = |start: &str| line.strip_prefix(start).and_then(|rest| rest.strip_suffix(" -->"));
    match (file_after("<!-- from "), file_after("<!-- run by ")) {
        (Some(file), _) => Origin::Excerpt(file),
        (None, Some(file)) => Origin::RunBy(file),
        (None, None) => Origin::Unnamed,
    }
}

fn parse_blocks(page: &str) -> Vec<Block<'_>> {
    let lines: Vec<&str> = page.lines().map(str::trim).collect();
    let fences: Vec<usize> = (0..lines.len()).filter(|&index| lines[index].starts_with("```")).collect();
    let mut blocks = Vec::new();
    for pair in fences.chunks(2) {
        let open = pair[0];
        let close = pair.get(1).copied().unwrap_or(lines.len());
        blocks.push(Block {
            line_number: open + 1,
            language: lines[open].trim_start_matches(['`', ' ']).split([',', ' ']).next().unwrap_or_default(),
            origin: lines[..open].last().copied().map_or(Origin::Unnamed, parse_origin),
            code: lines[open + 1..close].to_vec(),
        });
    }
    blocks
}

fn is_excerpt(code: &[&str], source: &str) -> bool {
    let lines: Vec<&str> = source.lines().map(str::trim).collect();
    !code.is_empty() && lines.windows(code.len()).any(|window| window == code)
}

/// Returns what is wrong with a block.
fn problem(block: &Block<'_>) -> Option<String> {
    match block.origin {
        Origin::Excerpt(file) => match fs::read_to_string(workspace().join(file)) {
            Ok(source) if is_excerpt(&block.code, &source) => None,
            Ok(_) => Some(format!("the block is not an excerpt of {file}: copy it again")),
            Err(error) => Some(format!("cannot read {file}: {error}")),
        },
        Origin::RunBy(file) if !workspace().join(file).is_file() => Some(format!("{file} does not exist")),
        Origin::Unnamed if LANGUAGES.contains(&block.language) => {
            Some("the line before the block must be `<!-- from FILE -->` or `<!-- run by FILE -->`".to_owned())
        }
        Origin::RunBy(_) | Origin::Unnamed => None,
    }
}

/// Says whether a page is one of the root's READMEs or belongs to the manual. Its path begins at the root.
fn is_for_users(page: &Path) -> bool {
    let is_internal = page.starts_with("docs/internals") || page.ends_with("ARCHITECTURE.md");
    page.to_string_lossy().starts_with("README") || (page.starts_with("docs") && !is_internal)
}

#[test]
fn block_has_the_origin_in_the_line_before_it() {
    let page = "```sh\nls\n```\n<!-- from a.rs -->\n```rust,ignore\n  one\n```\n<!-- run by b -->\n  ```go\n  ```";
    let expected = [
        Block { line_number: 1, language: "sh", origin: Origin::Unnamed, code: vec!["ls"] },
        Block { line_number: 5, language: "rust", origin: Origin::Excerpt("a.rs"), code: vec!["one"] },
        Block { line_number: 9, language: "go", origin: Origin::RunBy("b"), code: vec![] },
    ];
    assert_eq!(parse_blocks(page), expected);
}

#[test]
fn excerpt_consists_of_whole_consecutive_lines() {
    let source = "one\n    two\nthree\n";
    assert!(is_excerpt(&["two", "three"], source));
    assert!(!is_excerpt(&["one", "three"], source));
    assert!(!is_excerpt(&["tw"], source));
    assert!(!is_excerpt(&[], source));
}

#[test]
fn every_program_in_the_manual_comes_from_a_file() {
    let mut checked = 0;
    let mut problems = Vec::new();
    for path in markdown_pages() {
        let page = path.strip_prefix(workspace()).unwrap();
        if !is_for_users(page) {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        for block in parse_blocks(&text) {
            checked += usize::from(block.origin != Origin::Unnamed);
            if let Some(reason) = problem(&block) {
                problems.push(format!("{}:{}: {reason}", page.display(), block.line_number));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert!(checked > 10, "only {checked} blocks were found");
}
