//! The texts of `--help` and `wrs settings`.

use std::fmt::Write;

use super::commands::Subcommand;
use super::listing::{Setting, aliases, settings};

/// The maximum width of the help.
const COLUMNS: usize = 100;
/// The indentation of a setting's description.
const INDENT: &str = "      ";

/// The flags that `--help` shows.
const COMMON_FLAGS: [(&str, &str); 2] = [
    ("--config PATH", "configuration file, also for client commands"),
    ("--bind, --port", "where clients connect (default: 127.0.0.1 and 8080)"),
];

/// This version of wrs.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The shortest way to see a message arrive, while a node runs. `wrs` stands for the program.
pub const FIRST_MESSAGE: [&str; 3] =
    ["wrs create pub-sub >channel", "wrs sub @channel &", "wrs pub @channel 'hello, world'"];

/// The text of `--help` of a program with this name: its commands by task and its most common flags, in at most 48 lines of 80 columns.
pub fn help_of(program: &str) -> String {
    let mut out = format!(
        "{program} {VERSION}: a real-time message relay for WebSocket and HTTP clients\n\
         usage: {program} [serve] [FLAGS]               start a server node\n\
         \x20      {program} [FLAGS] COMMAND [ARGUMENTS]   run a client command\n"
    );
    for &(command, name, meaning) in Subcommand::TABLE {
        let names = command.alias().map_or_else(|| name.to_owned(), |alias| format!("{name}, {alias}"));
        help_row(&mut out, command.heading(), &names, meaning);
    }
    for (index, (flag, meaning)) in COMMON_FLAGS.into_iter().enumerate() {
        help_row(&mut out, (index == 0).then_some("flags:"), flag, meaning);
    }
    out + &format!("To get started, run \"{program} init\". COMMAND --help describes a command.")
}

/// Appends a command or flag. One with a heading starts a new group.
fn help_row(out: &mut String, heading: Option<&str>, name: &str, meaning: &str) {
    if heading.is_some() {
        out.push('\n');
    }
    line(out, format_args!("{:<9} {name:<15}  {meaning}", heading.unwrap_or_default()));
}

/// The text of `wrs settings`: every setting, at most 100 columns wide.
pub fn settings_help() -> String {
    let mut out =
        "Each setting is a flag, an environment variable, and a key of the configuration file. The key is the\n\
         long flag without its dashes. A flag overrides a variable, which overrides the file. An empty value\n\
         is treated as unset. BYTES accepts units (64KiB, 64K, 10MB). A duration accepts units (500ms, 10s,\n\
         5m, 2h, 1d). TIME needs a unit, and MS is in milliseconds unless it has one. Separate list items\n\
         with spaces or commas. Flags shown without a value are booleans and also accept true/false, yes/no,\n\
         on/off or 1/0.\n"
            .to_owned();
    let mut last = "";
    for Setting { heading, variables, flags, placeholder, default, meaning } in settings() {
        if heading != last {
            line(&mut out, format_args!("\n{heading}"));
            last = heading;
        }
        let space = if placeholder.is_empty() { "" } else { " " };
        line(&mut out, format_args!("  {}", variables.join(", ")));
        line(&mut out, format_args!("      {}{space}{placeholder}", flags.join(", ")));
        let default = format!("Default: {default}");
        wrap(&mut out, meaning.split(' ').chain([default.as_str()]));
    }
    out.push_str("\nAliases\n");
    for (alias, name) in aliases() {
        line(&mut out, format_args!("  {alias:<26}{name}"));
    }
    out
}

/// Appends an indented paragraph, breaking lines only between `words`.
fn wrap<'a>(out: &mut String, words: impl Iterator<Item = &'a str>) {
    let mut current = String::new();
    for word in words {
        if !current.is_empty() && INDENT.len() + current.len() + word.len() > COLUMNS {
            line(out, format_args!("{INDENT}{}", current.trim_end()));
            current.clear();
        }
        current.extend([word, " "]);
    }
    line(out, format_args!("{INDENT}{}", current.trim_end()));
}

fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a String cannot fail.
    let _ = writeln!(out, "{text}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::table::rows;

    #[test]
    fn help_lists_every_command_on_two_screens() {
        let text = help_of("wrs-glommio");
        assert!(Subcommand::TABLE.iter().all(|(_, _, meaning)| text.contains(meaning)));
        assert!(text.contains("pub, publish") && text.contains("sub, subscribe"), "{text}");
        assert!(text.lines().count() < 48 && text.lines().all(|line| line.len() <= 80), "{text}");
        assert!(text.contains("usage: wrs-glommio [serve]") && text.contains("wrs-glommio init"), "{text}");
        assert!(!text.contains("wrs "), "{text}");
    }

    #[test]
    fn help_groups_the_commands_by_task() {
        let text = help_of("wrs");
        let names_in = |heading: &str| -> Vec<&str> {
            let group = text.split("\n\n").find_map(|group| group.strip_prefix(heading)).unwrap();
            group.lines().map(|line| line.trim_start().split([' ', ',']).next().unwrap()).collect()
        };
        assert_eq!(names_in("queues:"), ["work", "tasks", "dead", "schedules"]);
        assert_eq!(names_in("messages:")[..2], ["pub", "sub"]);
        let listed = ["setup:", "channels:", "messages:", "queues:", "servers:"].map(names_in).concat();
        assert_eq!(listed, Subcommand::TABLE.iter().map(|(_, name, _)| *name).collect::<Vec<_>>());
    }

    #[test]
    fn the_full_list_has_every_setting_and_each_alias_once() {
        let text = settings_help();
        let unwrapped = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for row in rows() {
            assert!(text.contains(row.name) && unwrapped.contains(row.meaning) && text.contains(row.default));
            assert!(row.meaning.ends_with('.'), "{} must be described in whole sentences", row.name);
            assert!(row.all_flags().all(|flag| text.contains(&flag)), "{}", row.name);
        }
        for alias in ["LENGHT", "RESSOURCES", "--portAPI"] {
            assert_eq!(text.matches(alias).count(), 1, "{alias}");
            assert!(text.find(alias) > text.find("\nAliases\n"), "{alias}");
        }
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    }
}
