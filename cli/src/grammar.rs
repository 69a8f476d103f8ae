//! Declarative descriptions of commands and flags. The parser, help, completions and man page all use them.

use std::ops::RangeInclusive;

/// A flag of a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flag {
    /// The short form, such as `-h`, or an empty string.
    pub(crate) short: &'static str,
    /// The long form, including its two dashes.
    pub(crate) name: &'static str,
    /// The placeholder for the value in the help. It is empty for a switch.
    pub(crate) value: &'static str,
    /// The valid values as `this|that`, or an empty string if they are not a fixed set.
    pub(crate) choices: &'static str,
    /// A one-line description for the help.
    pub(crate) meaning: &'static str,
    /// Whether the help lists the flag. The man page always does.
    pub(crate) is_listed: bool,
}

/// Declares a flag. An empty `value` makes it a switch.
pub(crate) const fn flag(name: &'static str, value: &'static str, meaning: &'static str) -> Flag {
    Flag { short: "", name, value, choices: "", meaning, is_listed: true }
}

impl Flag {
    /// Adds a short form.
    pub(crate) const fn or(self, short: &'static str) -> Flag {
        Flag { short, ..self }
    }

    /// Omits the flag from the help's list of flags.
    pub(crate) const fn unlisted(self) -> Flag {
        Flag { is_listed: false, ..self }
    }

    /// Declares the valid values, separated by `|`.
    pub(crate) const fn one_of(self, choices: &'static str) -> Flag {
        Flag { choices, ..self }
    }
}

/// The settings parser takes this flag out of a command's arguments. It is here for the help and the completions.
pub(crate) const CONFIG: Flag = flag("--config", "FILE", "configuration file (default: WRS_CONFIG)");

/// The flags of every command that connects to a node.
const OF_NODE: [Flag; 5] = [
    CONFIG.unlisted(),
    flag("--url", "URL", "node URL, http(s)://HOST[:PORT] (default: the local node)"),
    flag("--auth", "TOKEN", "API token, or @FILE (default: WRS_AUTH_TOKEN or --config)"),
    flag("--ca", "FILE", "trust only the certificates in this PEM file"),
    flag("--insecure", "", "skip TLS certificate verification"),
];

/// The flag that every command accepts.
const HELP: Flag = flag("--help", "", "print this help").or("-h");

/// A command's arguments and description. Lists of patterns in its texts are written as
/// [placeholders](wrs_core::unstable::pattern::words).
#[derive(Clone, Debug)]
pub(crate) struct Grammar {
    /// The text after `usage: wrs `.
    pub(crate) usage: &'static str,
    /// The description, with paragraphs separated by blank lines. An indented paragraph is an example.
    pub(crate) about: &'static str,
    /// The flags that are specific to this command.
    pub(crate) flags: &'static [Flag],
    /// The allowed number of positional arguments.
    pub(crate) positionals: RangeInclusive<usize>,
    /// The valid values of the first positional argument as `this|that`, if they are a fixed set.
    pub(crate) choices: &'static str,
    /// Whether the command connects to a node.
    pub(crate) needs_node: bool,
}

impl Grammar {
    /// A command without arguments. Other grammars take their defaults from it.
    pub(crate) const PLAIN: Grammar =
        Grammar { usage: "", about: "", flags: &[], positionals: 0..=0, choices: "", needs_node: true };

    /// The command's own flags, followed by the common ones.
    pub(crate) fn flags(&self) -> impl Iterator<Item = &Flag> {
        let of_node = if self.needs_node { &OF_NODE[..] } else { &[] };
        self.flags.iter().chain(of_node).chain(std::iter::once(&HELP))
    }
}

/// A command as a row of the [table](crate::commands::table).
#[derive(Clone, Debug)]
pub(crate) struct Command {
    /// The name on the command line.
    pub(crate) name: &'static str,
    /// A second name for the same command.
    pub(crate) alias: Option<&'static str>,
    /// A short description for lists of commands.
    pub(crate) meaning: &'static str,
    /// The command's arguments and flags.
    pub(crate) grammar: Grammar,
}
