//! The program's name in help and error messages. Each server binary includes the same commands under its own name.

use std::path::Path;
use std::sync::OnceLock;

static NAME: OnceLock<&'static str> = OnceLock::new();

/// Sets the program's name. Each binary calls this once at startup, and later calls have no effect.
pub fn name_program(name: &'static str) {
    let _ = NAME.set(name);
}

/// Returns the program's name, which defaults to `wrs`.
pub fn program() -> &'static str {
    NAME.get().copied().unwrap_or("wrs")
}

/// Replaces `wrs` in a text such as `wrs COMMAND` with the program's name.
pub(crate) fn in_own_name(text: &str, program: &str) -> String {
    text.replace("wrs ", &format!("{program} "))
}

/// The start of a shell command that runs this program with a configuration file.
pub fn command_line(config: Option<&Path>) -> String {
    // A program that was started by its path is probably not in PATH.
    let invoked = std::env::args_os().next().and_then(|name| name.into_string().ok());
    let command = quoted(invoked.as_deref().unwrap_or(program()));
    match config {
        Some(path) => format!("{command} --config {}", quoted(&path.to_string_lossy())),
        None => command,
    }
}

/// Quotes a word for a POSIX shell, if it needs that.
fn quoted(word: &str) -> String {
    match word.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
