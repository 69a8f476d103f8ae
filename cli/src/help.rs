//! The help of a command, out of its [`Grammar`]: it fits a terminal of 80 columns and 24 lines.

use std::fmt::Write;

use wrs_core::unstable::pattern::words;

use crate::grammar::{Flag, Grammar};
use crate::program::in_own_name;

/// The width of a terminal that nobody has made wider.
const COLUMNS: usize = 80;
/// Where the meaning of a flag begins.
const MEANING_COLUMN: usize = 21;

/// What CHANNEL stands for in every usage that names it.
const CHANNEL: &str = "CHANNEL is ID TOKEN as printed by create, the channel's URL or JSON, @FILE containing one of \
                     these, or - to read it from standard input. A name such as room:42 can replace ID. Its TOKEN \
                     may be a JWT, or omitted.";

/// The help of a command of this program.
pub fn help(grammar: &Grammar, program: &str) -> String {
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

/// What a command does and takes, paragraph by paragraph. One that begins with spaces is an example.
pub fn paragraphs(grammar: &Grammar, program: &str) -> Vec<String> {
    let about = in_own_name(&words::fill(grammar.about, ""), program);
    let channel = grammar.usage.contains("CHANNEL").then(|| CHANNEL.to_owned());
    about.split("\n\n").map(str::to_owned).chain(channel).collect()
}

/// `-n, --no-close`, `--count N`.
pub fn name_and_value(flag: &Flag) -> String {
    let short = if flag.short.is_empty() { String::new() } else { format!("{}, ", flag.short) };
    let space = if flag.value.is_empty() { "" } else { " " };
    format!("{short}{}{space}{}", flag.name, flag.value)
}

/// Appends a paragraph, broken between words; `indent` stands before every line but the first. An example stays as it is.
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
    fn a_paragraph_is_broken_between_words_and_an_example_is_not() {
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
