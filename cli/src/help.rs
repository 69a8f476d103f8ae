//! Generates a command's help from its [`Grammar`]. The help fits a terminal of 80 columns and 24 lines.

use std::fmt::Write;

use wrs_core::unstable::pattern::words;

use crate::grammar::{Flag, Grammar};
use crate::program::in_own_name;

/// The default width of a terminal.
const COLUMNS: usize = 80;
/// The column at which the description of a flag starts.
const MEANING_COLUMN: usize = 21;

/// The paragraph that is added for every command with a CHANNEL argument.
const CHANNEL: &str = "CHANNEL is ID TOKEN as printed by create, the channel's URL or JSON, @FILE containing one of \
                     these, or - to read it from standard input. A name such as room:42 can replace ID. Its TOKEN \
                     may be a JWT, or omitted.";

/// Returns the help text of a command.
pub(crate) fn help(grammar: &Grammar, program: &str) -> String {
    let mut out = String::new();
    wrap(&mut out, &format!("usage: {program} {}", words::fill(grammar.usage, "")), "           ");
    for paragraph in paragraphs(grammar, program) {
        out.push('\n');
        wrap(&mut out, &paragraph, "");
    }
    out.push('\n');
    for flag in grammar.flags().filter(|flag| flag.is_listed) {
        let name = name_and_value(flag);
        // Writing to a String cannot fail.
        let _ = write!(out, "  {name:<width$} ", width = MEANING_COLUMN - 3);
        let _ = writeln!(out, "{}", words::fill(flag.meaning, ""));
    }
    out.truncate(out.trim_end().len());
    out
}

/// Returns the paragraphs of a command's description. An indented paragraph is an example.
pub(crate) fn paragraphs(grammar: &Grammar, program: &str) -> Vec<String> {
    let about = in_own_name(&words::fill(grammar.about, ""), program);
    let channel = grammar.usage.contains("CHANNEL").then(|| CHANNEL.to_owned());
    about.split("\n\n").map(str::to_owned).chain(channel).collect()
}

/// Formats a flag for the help, as in `-n, --no-close` or `--count N`.
pub(crate) fn name_and_value(flag: &Flag) -> String {
    let short = if flag.short.is_empty() { String::new() } else { format!("{}, ", flag.short) };
    let space = if flag.value.is_empty() { "" } else { " " };
    format!("{short}{}{space}{}", flag.name, flag.value)
}

/// Appends a word-wrapped paragraph, with `indent` before every line but the first. Examples are not wrapped.
fn wrap(out: &mut String, text: &str, indent: &str) {
    if text.starts_with(' ') {
        out.push_str(text);
        out.push('\n');
        return;
    }
    let mut width = 0;
    for word in text.split(' ') {
        let length = word.chars().count();
        if width > 0 && width + 1 + length > COLUMNS {
            out.push('\n');
            out.push_str(indent);
            width = indent.len();
        } else if width > 0 {
            out.push(' ');
            width += 1;
        }
        out.push_str(word);
        width += length;
    }
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paragraphs_are_wrapped_and_examples_are_not() {
        let mut out = String::new();
        let word = "x".repeat(COLUMNS / 2 - 1);
        wrap(&mut out, &format!("{word} {word} {word}"), "  ");
        assert_eq!(out, format!("{word} {word}\n  {word}\n"));
        let example = format!("  {word} {word} {word}");
        out.clear();
        wrap(&mut out, &example, "");
        assert_eq!(out, format!("{example}\n"));
    }
}
