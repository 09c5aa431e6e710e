//! Checks that links in Markdown pages, and the pages and sections that source files name, exist.

use std::fs;
use std::path::Path;

use mq_test_support::{markdown_pages, workspace, workspace_files};

/// The paths of pages begin with one of these, from the root of the workspace.
const PAGE_PREFIXES: [&str; 4] = ["docs/", "order-service/docs/", "seckill-demo/docs/", "CHANGELOG"];

/// Returns the lines of a page that are outside code blocks.
fn prose(page: &str) -> Vec<&str> {
    page.split("\n```").step_by(2).flat_map(str::lines).collect()
}

/// Returns the targets of a page's links, link definitions and pictures, except those on other sites.
fn local_links(page: &str) -> Vec<&str> {
    let mut links = Vec::new();
    for line in prose(page) {
        links.extend(defined_link(line));
        for (open, close) in [("](", ')'), ("src=\"", '"')] {
            links.extend(line.split(open).skip(1).filter_map(|rest| rest.split(close).next()));
        }
    }
    links.retain(|link| !link.contains("://"));
    links
}

/// Returns the target of a line of the form `[name]: target`. A footnote, `[^1]: text`, has none.
fn defined_link(line: &str) -> Option<&str> {
    let (name, rest) = line.trim_start().strip_prefix('[')?.split_once(']')?;
    let target = rest.strip_prefix(':')?.split_whitespace().next()?;
    (!name.starts_with('^')).then(|| target.trim_matches(['<', '>']))
}

/// Returns the anchor that GitHub and mdBook give to a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_')).collect()
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    if fragment.is_empty() {
        return target.exists();
    }
    let text = fs::read_to_string(target).unwrap_or_default();
    prose(&text).into_iter().any(|line| line.starts_with('#') && anchor(line) == fragment)
}

fn is_page(path: &str) -> bool {
    let (file, _) = path.split_once('#').unwrap_or((path, ""));
    file.ends_with(".md") && PAGE_PREFIXES.iter().any(|&prefix| file.starts_with(prefix))
}

/// Returns the paths of the pages that a text names, each with its `#anchor` if it has one.
fn named_pages(text: &str) -> Vec<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"/._-#".contains(letter));
    words.map(|word| word.trim_matches(['.', '/', '#'])).filter(|path| is_page(path)).collect()
}

#[test]
fn local_links_include_definitions() {
    let page =
        "[a](one.md): [b]\n[b]: two.md#part \"Title\"\n[c]: <three.md>\n[d]: https://example.org\n[^1]: A footnote.";
    assert_eq!(local_links(page), ["one.md", "two.md#part", "three.md"]);
}

#[test]
fn named_pages_keep_their_anchors() {
    let text =
        "See docs/concepts.md#the-inbox. Also `../seckill-demo/docs/shop.md`, (CHANGELOG.md) and $old/docs/a.md.";
    assert_eq!(named_pages(text), ["docs/concepts.md#the-inbox", "seckill-demo/docs/shop.md", "CHANGELOG.md"]);
}

#[test]
fn every_link_in_a_page_resolves() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for page in &markdown_pages() {
        let text = fs::read_to_string(page).unwrap();
        for link in local_links(&text) {
            checked += 1;
            if !resolves(page, link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
    assert!(checked > 50, "only {checked} links were found");
}

#[test]
fn table_of_contents_lists_every_page() {
    let docs = workspace().join("docs");
    let summary = docs.join("SUMMARY.md");
    let text = fs::read_to_string(&summary).unwrap();
    let listed: Vec<_> = local_links(&text).into_iter().map(|link| docs.join(link)).collect();
    let mut missing = markdown_pages();
    missing.retain(|page| page.starts_with(&docs) && *page != summary && !listed.contains(page));
    assert!(missing.is_empty(), "docs/SUMMARY.md lacks {missing:#?}");
}

#[test]
fn every_page_that_a_file_names_exists() {
    // A named path begins at the root, as a link in its README does. The shop's READMEs link to their own `docs/`.
    let readme = workspace().join("README.md");
    let mut checked = 0;
    let mut missing = Vec::new();
    for file in workspace_files() {
        // Binary files name no pages.
        let Ok(text) = fs::read_to_string(&file) else { continue };
        for page in text.lines().filter(|line| line.contains(".md")).flat_map(named_pages) {
            checked += 1;
            if !resolves(&readme, page) && !resolves(&file, page) {
                missing.push(format!("{}: {page}", file.display()));
            }
        }
    }
    assert!(missing.is_empty(), "missing pages or sections: {missing:#?}");
    assert!(checked > 20, "only {checked} paths were found");
}
