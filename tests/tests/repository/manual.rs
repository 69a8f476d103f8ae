//! Checks that readers can find their way through the manual, and that it covers the whole API.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::Path;

use wrs_core::unstable::pattern::Pattern;
use wrs_core::unstable::settings::settings;
use wrs_core::unstable::web::{self, PageContext, Pages};
use wrs_manual::{Page, SECTIONS};

const README: &str = include_str!("../../../README.md");

fn pages() -> impl Iterator<Item = &'static Page> {
    SECTIONS.iter().flat_map(|section| section.pages)
}

fn page(name: &str) -> &'static str {
    pages().find(|page| page.name == name).unwrap().markdown
}

#[test]
fn every_page_is_served() {
    let folders = ["../docs", "../docs/root"].map(|folder| Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
    let files = folders.iter().flat_map(|folder| std::fs::read_dir(folder).unwrap());
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap()).filter(|name| name != "README.md");
    let written: BTreeSet<String> = names.filter_map(|name| name.strip_suffix(".md").map(str::to_lowercase)).collect();
    assert_eq!(pages().map(|page| page.name.to_owned()).collect::<BTreeSet<_>>(), written, "update docs/lib.rs");
    for Page { name, markdown, .. } in pages() {
        assert!(markdown.starts_with("# "), "{name}.md has no title");
    }
}

/// Returns a page as a server sends it.
pub fn served(page: web::Page) -> String {
    let context = PageContext {
        tls: false,
        domain: "relay.example".to_owned(),
        public_port: 8080,
        auth: false,
        exposed_without_auth: false,
        browser_only: false,
        readme_markdown: None,
        version: "1.2.3",
    };
    String::from_utf8(Pages::new(&context).get(page).body.to_vec()).unwrap()
}

#[test]
fn the_changelog_and_the_security_policy_link_to_and_from_the_other_pages() {
    let html = served(web::Page::Readme);
    let section =
        |name| html.split(&format!("class=\"page\" id=\"{name}\"")).nth(1).unwrap().split("</section>").next();
    for (name, target) in [("production", "changelog"), ("security", "changelog"), ("security", "users/the-api-token")]
    {
        assert!(section(name).unwrap().contains(&format!("href=\"#{target}\"")), "{name} has no link to {target}");
    }
}

#[test]
fn the_navigation_has_each_part_once() {
    let html = served(web::Page::Readme);
    let parts = html.split("<li class=\"group\"><h3>").skip(1).map(|rest| rest.split('<').next().unwrap());
    assert_eq!(parts.collect::<Vec<_>>(), ["Learn", "Guides", "Reference"]);
}

#[test]
fn the_manual_is_small_enough_to_be_compressed() {
    let size = served(web::Page::Readme).len();
    assert!(size <= 1 << 20, "{size} bytes exceed GZIP_BYTES_MAX");
}

#[test]
fn every_link_and_every_released_anchor_has_exactly_one_target() {
    let html = served(web::Page::Readme);
    let values = |opening| html.split(opening).skip(1).map(|rest| rest.split('"').next().unwrap());
    let ids: Vec<&str> = values(" id=\"").collect();
    // The first two releases had no recorded anchors.
    let commits = include_str!("../../released/RELEASES").lines().skip(2);
    let files = commits.map(|commit| format!("{}/released/{commit}/anchors.txt", env!("CARGO_MANIFEST_DIR")));
    let released: Vec<String> = files.map(|path| std::fs::read_to_string(path).unwrap()).collect();
    let released = released.iter().flat_map(|file| file.lines());
    let moved = include_str!("../../../docs/moved.txt").lines().filter(|line| !line.starts_with('#'));
    let anchors = values("href=\"#").chain(released).chain(moved.flat_map(str::split_whitespace));
    let broken: BTreeSet<&str> = anchors.filter(|anchor| ids.iter().filter(|id| *id == anchor).count() != 1).collect();
    assert!(broken.is_empty(), "fix these links, or update docs/moved.txt: {broken:#?}");
}

#[test]
fn every_pattern_is_documented() {
    for name in Pattern::ALL.map(Pattern::as_str) {
        assert!(page("patterns").lines().any(|line| line == format!("## {name}")), "{name}");
        assert!(page("channels").contains(&format!("`{name}`")), "{name}");
    }
}

#[test]
fn every_variable_in_the_manual_is_a_setting() {
    let known: BTreeSet<&str> = settings().flat_map(|setting| setting.variables).collect();
    // The benchmarks have variables of their own.
    for page in pages().filter(|page| page.name != "performance") {
        let words = page.markdown.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        // The packages read `WRS_BIN`, and only `wrs test-server` reads `WRS_TEST_*`.
        for variable in
            words.filter(|word| word.starts_with("WRS_") && *word != "WRS_BIN" && !word.starts_with("WRS_TEST_"))
        {
            assert!(known.contains(variable) || page.name == "settings", "{}.md mentions {variable}", page.name);
        }
    }
}

#[test]
fn the_documented_rust_version_is_the_required_one() {
    let required = format!("Rust {} or later", env!("CARGO_PKG_RUST_VERSION"));
    assert!(README.contains(&required) && page("install").contains(&required), "{required}");
}
