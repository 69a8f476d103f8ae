//! Checks that the manual's lists of settings, error codes and metrics match the program's tables.
//!
//! `WRS_REWRITE=1` regenerates them. Each list is the end of its page, and the text above [`MARKER`] is written by hand.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use wrs_core::host::Usage;
use wrs_core::unstable::errors::ERROR_CODES;
use wrs_core::unstable::metrics::Metrics;
use wrs_core::unstable::settings::settings;

use crate::docs::{assert_up_to_date, root};

/// A link definition, which Markdown does not show.
const MARKER: &str = "[generated]: # \"The rest is generated. See CONTRIBUTING.md.\"\n";

fn assert_ends_with(page: &str, list: &str) {
    let text = std::fs::read_to_string(root().join(page)).unwrap();
    let (handwritten, _) = text.split_once(MARKER).unwrap();
    assert_up_to_date(page, &format!("{handwritten}{MARKER}{list}"));
}

/// Renders a table below a heading. The cells are Markdown.
fn table<const N: usize>(heading: &str, columns: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut lines = vec![format!("\n{heading}\n"), format!("| {} |", columns.join(" | ")), "|---".repeat(N) + "|"];
    lines.extend(rows.map(|row| format!("| {} |", row.map(|cell| cell.replace('|', "\\|")).join(" | "))));
    lines.join("\n") + "\n"
}

/// Turns text for a terminal into Markdown.
fn plain(text: &str) -> String {
    text.replace('*', "\\*").replace('<', "\\<")
}

#[test]
fn the_list_of_settings_is_up_to_date() {
    let settings: Vec<_> = settings().collect();
    let sections = settings.chunk_by(|one, next| one.heading == next.heading).map(|section| {
        let rows = section.iter().map(|setting| {
            let flags = format!("{} {}", setting.flags.join(", "), setting.placeholder);
            let names = format!("`{}` `{}`", setting.variables.join(", "), flags.trim_end());
            // As code, a variable can wrap in this narrow column.
            let as_code = |word: &str| if word.starts_with("WRS_") { format!("`{word}`") } else { plain(word) };
            let default: Vec<String> = setting.default.split(' ').map(as_code).collect();
            [names, default.join(" "), plain(setting.meaning)]
        });
        table(&format!("## {}", section.first().unwrap().heading), ["Variable and flag", "Default", "Meaning"], rows)
    });
    assert_ends_with("docs/settings.md", &sections.collect::<String>());
}

#[test]
fn the_list_of_error_codes_is_up_to_date() {
    let sections = ERROR_CODES.chunk_by(|one, next| one.heading == next.heading).map(|section| {
        let rows = section.iter().map(|error| {
            let statuses: Vec<String> = error.statuses.iter().map(u16::to_string).collect();
            [format!("{} `{}`", statuses.join(" or "), error.code), error.cause.to_owned()]
        });
        table(&format!("### {}", section.first().unwrap().heading), ["Error", "Cause"], rows)
    });
    assert_ends_with("docs/errors.md", &sections.collect::<String>());
}

#[test]
fn the_list_of_metrics_is_up_to_date() {
    // A value that the operating system does not report has no help text either.
    let (count, cpu) = (Some(0), Some(Duration::ZERO));
    let usage = Usage { memory: count, cpu, open_files: count, open_files_max: count, log_lines_dropped: 0 };
    let mut exposition = String::new();
    Metrics::from(usage).write(&mut exposition);
    let mut families: Vec<_> =
        exposition.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' ')).collect();
    families.sort_unstable();
    let rows = families.into_iter().map(|(name, help)| [format!("`{name}`"), plain(help)]);
    assert_ends_with("docs/metrics.md", &table("## By name", ["Metric", "Meaning"], rows));
}
