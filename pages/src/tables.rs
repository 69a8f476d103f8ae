//! Generates the parts of the manual that the program can print: settings, error codes, metrics and the options of commands.
//!
//! Each is Markdown that follows the handwritten text of its page, so the search finds it and it cannot become outdated.

use wrs_core::unstable::errors::ERROR_CODES;
use wrs_core::unstable::metrics::Metrics;
use wrs_core::unstable::settings::{aliases, settings};

/// Returns the generated end of a page, which is empty for most pages.
pub(super) fn generate(page: &str) -> String {
    match page {
        "settings" => settings_tables(),
        "errors" => error_tables(),
        "metrics" => metrics_table(),
        "command-options" => command_help(),
        _ => String::new(),
    }
}

/// Renders a table below a heading. The cells are Markdown.
fn table<const N: usize>(heading: &str, columns: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut lines = vec![format!("\n{heading}\n"), format!("| {} |", columns.join(" | ")), "|---".repeat(N) + "|"];
    lines.extend(rows.map(|row| format!("| {} |", row.map(|cell| cell.replace('|', "\\|")).join(" | "))));
    lines.join("\n") + "\n"
}

/// Turns text for a terminal into Markdown.
fn plain(text: &str) -> String {
    text.replace('*', "\\*")
}

fn code_list(names: &[impl AsRef<str>]) -> String {
    names.iter().map(|name| format!("`{}`", name.as_ref())).collect::<Vec<_>>().join(", ")
}

fn settings_tables() -> String {
    let settings: Vec<_> = settings().collect();
    let sections = settings.chunk_by(|one, next| one.heading == next.heading).filter_map(|section| {
        let rows = section.iter().map(|setting| {
            let flags = format!("{} {}", code_list(&setting.flags), setting.placeholder);
            [code_list(&setting.variables), flags, plain(setting.default), plain(setting.meaning)]
        });
        Some(table(&format!("## {}", section.first()?.heading), ["Variable", "Flag", "Default", "Meaning"], rows))
    });
    let aliases = aliases().into_iter().map(|(alias, name)| [format!("`{alias}`"), format!("`{name}`")]);
    sections.chain([table("## Aliases", ["Alias", "Same as"], aliases)]).collect()
}

fn error_tables() -> String {
    let sections = ERROR_CODES.chunk_by(|one, next| one.heading == next.heading).filter_map(|section| {
        let rows = section.iter().map(|error| {
            let statuses: Vec<String> = error.statuses.iter().map(u16::to_string).collect();
            [format!("{} `{}`", statuses.join(" or "), error.code), error.cause.to_owned()]
        });
        Some(table(&format!("### {}", section.first()?.heading), ["Error", "Cause"], rows))
    });
    sections.collect()
}

/// Lists the help texts that `GET /metrics` has for an idle shard.
fn metrics_table() -> String {
    let mut exposition = String::new();
    Metrics::default().write(&mut exposition);
    let families = exposition.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let mut rows: Vec<_> = families.map(|(name, help)| [format!("`{name}`"), plain(help)]).collect();
    rows.sort();
    table("## By name", ["Metric", "Meaning"], rows.into_iter())
}

fn command_help() -> String {
    let sections = wrs_client::help_texts().map(|(name, help)| format!("\n## wrs {name}\n\n```text\n{help}\n```\n"));
    sections.collect::<Vec<_>>().concat()
}
