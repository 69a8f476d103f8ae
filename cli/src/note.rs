//! What a command says to a person beside its output: lines on standard error.

use std::borrow::Cow;
use std::io::{self, Write};

use crate::program::program;

/// A line on standard error, without control characters of strangers.
pub fn note(text: &str) {
    // Nobody is left to tell where standard error is closed.
    let _ = writeln!(io::stderr(), "{}", printable(text));
}

/// The same behind the program's name: in a script, several programs may write to one place.
pub fn remark(text: &str) {
    note(&format!("{}: {text}", program()));
}

/// Text of strangers as a terminal may show it: control characters, with which a terminal can be steered, as escapes.
pub fn printable(text: &str) -> Cow<'_, str> {
    let harmless = |c: char| !c.is_control() || c == '\t';
    if text.chars().all(harmless) {
        return Cow::Borrowed(text);
    }
    let escape = |c: char| if harmless(c) { String::from(c) } else { c.escape_default().collect() };
    Cow::Owned(text.chars().map(escape).collect())
}
