//! `wrs settings`, and the grammar of `wrs check`. The server binary runs `check` itself, because it needs the server's startup code.

use wrs_core::unstable::settings::settings_help;

use crate::failure::Failure;
use crate::grammar::{CONFIG, Grammar};
use crate::stdio::Output;

/// The grammar of `settings`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "settings",
    about: "Lists every setting with its variable, its flags and its default.",
    needs_node: false,
    ..Grammar::PLAIN
};

/// The grammar of `check`.
pub(crate) const CHECK: Grammar = Grammar {
    usage: "check [--config FILE] [FLAGS]",
    about: "Validates the settings, namespaces, key files and certificates that a node would start with, and prints each \
            value with its source. Secrets are hidden. It opens no port and writes no file. It takes the flags of a \
            node, and exits with 2 if a setting is invalid.",
    flags: &[CONFIG],
    needs_node: false,
    ..Grammar::PLAIN
};

/// Prints the list.
pub(crate) async fn run() -> Result<(), Failure> {
    Output::new().last(settings_help().trim_end().as_bytes()).await
}
