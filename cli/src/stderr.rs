//! Diagnostics on standard error.

use std::borrow::Cow;
use std::io::{self, Write};

use crate::invisible::reveal;
use crate::program::program;

/// Prints a line on standard error, with control characters and invisible ones escaped.
pub(crate) fn note(text: &str) {
    // There is nowhere to report that standard error is closed.
    let _ = writeln!(io::stderr(), "{}", reveal(&printable(text)));
}

/// Like `note`, prefixed with the program's name, because several programs in a script may share standard error.
pub(crate) fn remark(text: &str) {
    note(&format!("{}: {text}", program()));
}

/// Escapes control characters other than tabs, so that untrusted text cannot send commands to a terminal.
pub(crate) fn printable(text: &str) -> Cow<'_, str> {
    let harmless = |c: char| !c.is_control() || c == '\t';
    if text.chars().all(harmless) {
        return Cow::Borrowed(text);
    }
    let escape = |c: char| if harmless(c) { String::from(c) } else { c.escape_default().collect() };
    Cow::Owned(text.chars().map(escape).collect())
}
