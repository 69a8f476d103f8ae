//! `wrs man`: generates the man page from the tables of commands and settings.

use std::fmt::Write;

use wrs_core::unstable::pattern::words;
use wrs_core::unstable::settings::{FIRST_MESSAGE, VERSION, settings};

use crate::failure::Failure;
use crate::grammar::{Command, Grammar};
use crate::help::{name_and_value, paragraphs};
use crate::program::{in_own_name, program};
use crate::stdio::Output;

/// The grammar of `man`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "man",
    about: "Prints the manual page. To read it or install it:\n\n\
            \x20 wrs man | man -l -\n\
            \x20 wrs man >/usr/local/share/man/man1/wrs.1",
    needs_node: false,
    ..Grammar::PLAIN
};

const DESCRIPTION: &str = "wrs relays messages between clients over WebSocket and HTTP. Clients create a channel with the \
                     REST API, connect with its token, and exchange messages according to the channel's messaging \
                     pattern. Without a command, wrs starts a server node. Client commands connect to the local \
                     node that the same settings describe, or to the node given with --url.";

/// The exit codes and their meanings.
const EXIT_CODES: [(&str, &str); 4] = [
    ("0", "Success. Also returned when the reader of standard output closes the pipe."),
    (
        "1",
        "The node rejected the request, could not be reached or closed the connection. The reason is on standard \
          error.",
    ),
    ("2", "Invalid command line or setting."),
    ("130", "Interrupted before the command finished."),
];

/// Prints the manual page.
pub(crate) async fn run(commands: &[Command]) -> Result<(), Failure> {
    Output::new().last(page(program(), commands).trim_end().as_bytes()).await
}

/// Renders the page as roff with the `man` macros, which both groff and mandoc support.
fn page(program: &str, commands: &[Command]) -> String {
    let name = program.to_uppercase();
    let mut page = Page(format!(".TH {name} 1 \"\" \"{program} {VERSION}\" \"User Commands\"\n"));
    page.heading("SH", "NAME");
    page.text(&format!("{program} - real-time message relay for WebSocket and HTTP clients"));
    page.heading("SH", "SYNOPSIS");
    page.example(&format!("{program} [serve] [FLAGS]\n{program} [FLAGS] COMMAND [ARGUMENTS]"));
    page.heading("SH", "DESCRIPTION");
    page.text(&in_own_name(DESCRIPTION, program));
    page.heading("SH", "COMMANDS");
    for Command { grammar, .. } in commands {
        page.heading("SS", &format!("{program} {}", words::fill(grammar.usage, "")));
        for paragraph in paragraphs(grammar, program) {
            match paragraph.strip_prefix("  ") {
                Some(example) => page.example(example),
                None => page.text(&paragraph),
            }
        }
        for flag in grammar.flags {
            page.item(&name_and_value(flag), &words::fill(flag.meaning, ""));
        }
    }
    page.heading("SS", "Common flags");
    for flag in Grammar::PLAIN.flags() {
        page.item(&name_and_value(flag), flag.meaning);
    }
    page.heading("SH", "SETTINGS");
    page.text(
        "Each setting is a flag, an environment variable, and a key of the configuration file. The key is the long flag \
         without its dashes. A flag overrides a variable, which overrides the file. An empty value is treated as unset. \
         TIME needs a unit, as in 10s. MS is in milliseconds unless it has one.",
    );
    let mut last = "";
    for setting in settings() {
        if setting.heading != last {
            last = setting.heading;
            page.heading("SS", last);
        }
        let names = format!("{}, {} {}", setting.variables.join(", "), setting.flags.join(", "), setting.placeholder);
        page.item(names.trim_end(), &format!("{} Default: {}", setting.meaning, setting.default));
    }
    page.heading("SH", "EXIT STATUS");
    for (code, meaning) in EXIT_CODES {
        page.item(code, meaning);
    }
    page.heading("SH", "EXAMPLES");
    page.text("Publish and receive a message, with a node running in another terminal:");
    page.example(&in_own_name(&FIRST_MESSAGE.join("\n"), program));
    page.0
}

/// A roff document under construction. Results of writes are ignored, because writing to a `String` cannot fail.
struct Page(String);

impl Page {
    fn heading(&mut self, level: &str, text: &str) {
        let _ = writeln!(self.0, ".{level} \"{}\"", escaped(text).replace('"', "\\(dq"));
    }

    fn text(&mut self, text: &str) {
        self.paragraph();
        let _ = writeln!(self.0, "{}", escaped(text));
    }

    /// Starts a paragraph, unless a heading has just done so.
    fn paragraph(&mut self) {
        if !self.0.lines().next_back().is_some_and(|line| line.starts_with(".S")) {
            self.0.push_str(".PP\n");
        }
    }

    /// Adds an indented block whose lines are not reflowed.
    fn example(&mut self, text: &str) {
        let lines: Vec<String> = text.lines().map(|line| escaped(line.trim_start())).collect();
        self.paragraph();
        let _ = writeln!(self.0, ".nf\n.RS 4\n{}\n.RE\n.fi", lines.join("\n"));
    }

    fn item(&mut self, name: &str, meaning: &str) {
        let _ = writeln!(self.0, ".TP\n\\fB{}\\fR\n{}", escaped(name), escaped(meaning));
    }
}

/// Escapes text for roff, which would otherwise interpret backslashes, and a leading dot or quote.
fn escaped(text: &str) -> String {
    let mut out = if text.starts_with(['.', '\'']) { "\\&".to_owned() } else { String::new() };
    for c in text.chars() {
        match c {
            '\\' => out.push_str("\\e"),
            '-' => out.push_str("\\-"),
            '\'' => out.push_str("\\(aq"),
            // Not every terminal can display an ellipsis.
            '…' => out.push_str("..."),
            c if c.is_ascii() => out.push(c),
            c => {
                let _ = write!(out, "\\[u{:04X}]", u32::from(c));
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;

    #[test]
    fn the_page_has_every_command_flag_and_setting() {
        let page = page("wrs", &table());
        for Command { grammar, .. } in table() {
            assert!(grammar.flags().all(|flag| page.contains(&escaped(flag.name))), "{page}");
        }
        assert!(settings().all(|setting| page.contains(&escaped(setting.meaning))), "{page}");
        assert!(table().iter().filter_map(|row| row.alias).all(|alias| page.contains(&format!("Alias: {alias}."))));
        assert!(!page.contains("{{"), "{page}");
    }

    #[test]
    fn text_is_never_a_macro() {
        assert_eq!(escaped(".env - 'a\\b' é…"), "\\&.env \\- \\(aqa\\eb\\(aq \\[u00E9]...");
    }
}
