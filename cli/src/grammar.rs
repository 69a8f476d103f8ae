//! What a command takes, as data: parser, help, completions and manual page read it.

use std::ops::RangeInclusive;

/// A flag of a command.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// One dash and a letter, or nothing.
    pub short: &'static str,
    /// With its two dashes.
    pub name: &'static str,
    /// What stands for its value in the help; empty for a switch.
    pub value: &'static str,
    /// What its value may be, `this|that`, where it is one of a few words.
    pub choices: &'static str,
    /// One line of the help.
    pub meaning: &'static str,
    /// Whether the help has a line for it. The manual page always has.
    pub is_listed: bool,
}

/// A switch has no value, every other flag has one.
pub const fn flag(name: &'static str, value: &'static str, meaning: &'static str) -> Flag {
    Flag { short: "", name, value, choices: "", meaning, is_listed: true }
}

impl Flag {
    /// The same flag with a letter for those who type it often.
    pub const fn or(self, short: &'static str) -> Flag {
        Flag { short, ..self }
    }

    /// The same flag, which the help shows only in the usage line.
    pub const fn unlisted(self) -> Flag {
        Flag { is_listed: false, ..self }
    }

    /// The same flag, whose value is one of these.
    pub const fn one_of(self, choices: &'static str) -> Flag {
        Flag { choices, ..self }
    }
}

/// The settings parser takes this flag out of a command's arguments. It is here for the help and the completions.
pub const CONFIG: Flag = flag("--config", "FILE", "configuration file (default: WRS_CONFIG)");

/// What every command understands that talks to a node.
const OF_NODE: [Flag; 5] = [
    CONFIG.unlisted(),
    flag("--url", "URL", "node URL, http(s)://HOST[:PORT] (default: the local node)"),
    flag("--auth", "TOKEN", "API token, or @FILE (default: WRS_AUTH_TOKEN or --config)"),
    flag("--ca", "FILE", "trust only the certificates in this PEM file"),
    flag("--insecure", "", "skip TLS certificate verification"),
];

/// What every command understands.
const HELP: Flag = flag("--help", "", "print this help").or("-h");

/// What a command takes and does. Where a text lists patterns it has [gaps](wrs_core::unstable::pattern::words) for them.
#[derive(Clone, Debug)]
pub struct Grammar {
    /// Behind `usage: wrs `.
    pub usage: &'static str,
    /// What it does: paragraphs with an empty line between them. One that begins with spaces is an example.
    pub about: &'static str,
    /// Its own flags.
    pub flags: &'static [Flag],
    /// How many arguments there are beside the flags.
    pub positionals: RangeInclusive<usize>,
    /// What the first of them may be, `this|that`, where it is one of a few words.
    pub choices: &'static str,
    /// Whether it talks to a node.
    pub needs_node: bool,
}

impl Grammar {
    /// A command without arguments, from which the rows of the others begin.
    pub const PLAIN: Grammar =
        Grammar { usage: "", about: "", flags: &[], positionals: 0..=0, choices: "", needs_node: true };

    /// Every flag, its own first.
    pub fn flags(&self) -> impl Iterator<Item = &Flag> {
        let of_node = if self.needs_node { &OF_NODE[..] } else { &[] };
        self.flags.iter().chain(of_node).chain(std::iter::once(&HELP))
    }
}

/// A command as a row of the [table](crate::commands::table).
#[derive(Clone, Debug)]
pub struct Command {
    /// What people type.
    pub name: &'static str,
    /// A second name for the same command.
    pub alias: Option<&'static str>,
    /// What it is for, as a list says it behind the name.
    pub meaning: &'static str,
    /// What it takes.
    pub grammar: Grammar,
}

impl Command {
    /// The command's name, then its alias if it has one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.alias)
    }
}
