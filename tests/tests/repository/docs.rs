//! Checks that links between Markdown files resolve, and that the index matches the table of contents.
//!
//! `WRS_REWRITE=1` regenerates `docs/README.md`.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

use std::fmt::Write;
use std::path::{Path, PathBuf};

use wrs_manual::SECTIONS;

const INDEX_INTRODUCTION: &str = "# Manual

*Learn* explains the concepts, each of the *Guides* builds one thing, and the *Reference* has the details of each topic.

Every server shows these pages, with a search, at `/readme`. They link to the [specification](spec/README.md) for the exact rules of failures
and tuning. For the internals, see [Architecture](../ARCHITECTURE.md).

To build your first application, follow the [tutorial](tutorial.md).
";

pub(super) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

/// Generates the expected contents of `docs/README.md`.
fn index_page() -> String {
    let mut index = INDEX_INTRODUCTION.to_owned();
    let mut previous_part = None;
    for section in SECTIONS {
        if previous_part.replace(section.part) != Some(section.part) {
            writeln!(index, "\n## {}", section.part.title()).unwrap();
        }
        if section.title != section.part.title() {
            writeln!(index, "\n### {}", section.title).unwrap();
        }
        index.push('\n');
        let links = section.pages.iter().map(|page| {
            let title = page.markdown.lines().next().unwrap().trim_start_matches("# ");
            let at_root = format!("{}.md", page.name.to_uppercase());
            let is_at_root = root().join("docs/root").join(&at_root).exists();
            if is_at_root { format!("[{title}](../{at_root})") } else { format!("[{title}]({}.md)", page.name) }
        });
        writeln!(index, "{}", links.collect::<Vec<_>>().join(",\n")).unwrap();
    }
    index
}

pub(super) fn assert_up_to_date(name: &str, expected: &str) {
    let path = root().join(name);
    if std::env::var_os("WRS_REWRITE").is_some() {
        std::fs::write(&path, expected).unwrap();
    }
    let page = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(page == expected, "{name} is not up to date: run this test with WRS_REWRITE=1");
}

#[test]
fn the_index_is_up_to_date() {
    assert_up_to_date("docs/README.md", &index_page());
}

/// Collects the files with these extensions below `folder`, skipping build output, dependencies, hidden folders and symbolic links.
fn files(folder: &Path, extensions: &[&str], found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let (path, name) = (entry.path(), entry.file_name());
        if path.is_dir() {
            if name != "target" && name != "node_modules" && !name.to_string_lossy().starts_with('.') {
                files(&path, extensions, found);
            }
        } else if path.extension().is_some_and(|ending| extensions.iter().any(|wanted| ending == *wanted))
            && !path.is_symlink()
        {
            found.push(path);
        }
    }
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().to_lowercase();
    kept.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).collect::<String>().replace(' ', "-")
}

fn has_section(page: &Path, wanted: &str) -> bool {
    let is_heading = |line: &str| line.starts_with('#') && anchor(line.trim_matches('#')) == wanted;
    std::fs::read_to_string(page).is_ok_and(|text| text.lines().any(is_heading))
}

/// Whether a path from the root of the repository is a page of the manual or of its specification. Design notes are neither.
fn is_citable(path: &str) -> bool {
    path.rsplit_once('/').is_some_and(|(folder, _)| ["docs", "docs/root", "docs/spec"].contains(&folder))
}

/// See "Exceptions in checks" in `tests/SIMULATORS.md`.
#[test]
fn every_exception_in_a_check_cites_an_existing_section() {
    // In two parts, so that this file has no citation.
    const MARKER: &str = concat!("Permitted ", "by ");
    let (mut sources, mut citations, mut broken) = (Vec::new(), 0, Vec::new());
    files(&root(), &["rs", "js", "mjs", "py"], &mut sources);
    for source in sources {
        for rest in std::fs::read_to_string(&source).unwrap().split(MARKER).skip(1) {
            let target = rest.split([':', '\n']).next().unwrap();
            let exists = |(page, section): (&str, &str)| is_citable(page) && has_section(&root().join(page), section);
            if !target.split_once('#').is_some_and(exists) {
                broken.push(format!("{}: {target}", source.display()));
            }
            citations += 1;
        }
    }
    assert!(citations > 0 && broken.is_empty(), "of {citations} citations, these name no section: {broken:#?}");
}

#[test]
fn links_between_pages_resolve() {
    let mut found = Vec::new();
    files(&root(), &["md"], &mut found);
    assert!(found.len() > 10, "the pages exist: {found:?}");
    let mut dead = Vec::new();
    for page in found {
        let text = std::fs::read_to_string(&page).unwrap();
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if target.contains("://") || target.contains(char::is_whitespace) {
                continue;
            }
            let (file, part) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !file.exists() || !part.is_empty() && !has_section(&file, part) {
                dead.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(dead.is_empty(), "{dead:#?}");
}
