//! Checks that readers can find their way through the manual, and that it covers the whole API.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::path::Path;

use wrs_core::config::Config;
use wrs_core::unstable::pattern::Pattern;
use wrs_core::unstable::settings::settings;
use wrs_core::unstable::web;
use wrs_manual::{Page, SECTIONS, SPECIFICATION};

const README: &str = include_str!("../../../README.md");

fn pages() -> impl Iterator<Item = &'static Page> {
    SECTIONS.iter().flat_map(|section| section.pages).chain(SPECIFICATION)
}

fn page(name: &str) -> &'static str {
    pages().find(|page| page.name == name).unwrap().markdown
}

#[test]
fn every_page_is_served() {
    let mut written = BTreeSet::new();
    for (folder, prefix) in [("../docs", ""), ("../docs/root", ""), ("../docs/spec", "spec/")] {
        let files = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap().to_lowercase());
        let names = names.filter(|name| name != "readme.md");
        written.extend(names.filter_map(|name| Some(format!("{prefix}{}", name.strip_suffix(".md")?))));
    }
    assert_eq!(pages().map(|page| page.name.to_owned()).collect::<BTreeSet<_>>(), written, "update docs/lib.rs");
    for Page { name, markdown, .. } in pages() {
        assert!(markdown.starts_with("# "), "{name}.md has no title");
    }
}

/// Returns a page as a server sends it.
pub(crate) fn served(page: web::Page) -> String {
    let config = Config { domain: "relay.example".to_owned(), ..Config::default() };
    String::from_utf8(wrs_pages::new(&config, 8080, None).get(page).body.to_vec()).unwrap()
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
fn the_specification_is_served_and_linked_but_is_not_in_the_navigation() {
    let html = served(web::Page::Readme);
    let (navigation, text) = html.split_once("<ol id=\"outline\">").unwrap().1.split_once("</nav>").unwrap();
    assert!(navigation.contains("href=\"#expiry\"") && !navigation.contains("#spec/"));
    assert!(!text.contains("Next: <a href=\"#spec/"));
    let manual = text.split_once("data-part=\"Specification\"").unwrap().0;
    for Page { name, .. } in SPECIFICATION {
        assert!(text.contains(&format!("id=\"{name}\" data-part=\"Specification\"")), "{name} is not served");
        assert!(manual.contains(&format!("href=\"#{name}/")), "the manual has no link to {name}");
    }
}

#[test]
fn links_in_the_specification_are_relative_to_its_folder() {
    let html = served(web::Page::Readme);
    let section = html.split_once("id=\"spec/expiry\"").unwrap().1.split_once("</section>").unwrap().0;
    // Both folders have an `expiry.md` and a `cluster.md`.
    assert!(section.contains("<a href=\"#expiry\">Channel expiry</a>"));
    assert!(section.contains("<a href=\"#spec/cluster/when-a-node-fails\">evicted</a>"));
}

#[test]
fn the_manual_is_small_enough_to_be_compressed() {
    let size = served(web::Page::Readme).len();
    assert!(size <= 1 << 20, "{size} bytes exceed GZIP_BYTES_MAX");
}

#[test]
fn every_link_has_exactly_one_target() {
    let html = served(web::Page::Readme);
    let values = |opening| html.split(opening).skip(1).map(|rest| rest.split('"').next().unwrap());
    let ids: Vec<&str> = values(" id=\"").collect();
    let anchors = values("href=\"#");
    let broken: BTreeSet<&str> = anchors.filter(|anchor| ids.iter().filter(|id| *id == anchor).count() != 1).collect();
    assert!(broken.is_empty(), "fix these links: {broken:#?}");
}

#[test]
fn every_link_to_a_file_that_is_not_served_names_its_path() {
    let (html, root) = (served(web::Page::Readme), crate::docs::root().canonicalize().unwrap());
    let mut paths = 0;
    for page in pages() {
        let section = html.split_once(&format!("class=\"page\" id=\"{}\"", page.name)).unwrap().1;
        let section = section.split_once("</section>").unwrap().0;
        for target in page.markdown.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (file, fragment) = target.split_at(target.find('#').unwrap_or(target.len()));
            // `links_between_pages_resolve` reports a file that does not exist.
            let Ok(file) = root.join(page.path).with_file_name(file).canonicalize() else { continue };
            let path = file.strip_prefix(&root).unwrap().to_str().unwrap().replace('\\', "/");
            let is_served = pages().any(|other| other.path == path) || file.extension().is_some_and(|end| end == "png");
            if !is_served && !target.starts_with('#') {
                assert!(section.contains(&format!("<code>{path}{fragment}</code>")), "{}: {target}", page.path);
                paths += 1;
            }
        }
    }
    assert!(paths > 10, "{paths}");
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
    for page in pages() {
        let words = page.markdown.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        // The packages read `WRS_BIN`, and only `wrs test-server` reads `WRS_TEST_*`.
        for variable in
            words.filter(|word| word.starts_with("WRS_") && *word != "WRS_BIN" && !word.starts_with("WRS_TEST_"))
        {
            assert!(known.contains(variable), "{}.md mentions {variable}", page.name);
        }
    }
}

#[test]
fn the_documented_rust_version_is_the_required_one() {
    let required = format!("Rust {} or later", env!("CARGO_PKG_RUST_VERSION"));
    assert!(README.contains(&required) && page("install").contains(&required), "{required}");
}
