//! What this program is called in its help and its errors. The same commands are in the binary of each server.

use std::sync::OnceLock;

static NAME: OnceLock<&'static str> = OnceLock::new();

/// Says what the program is called. Each binary does so once, before anything else; until then, and after a second try, nothing
/// changes.
pub fn name_program(name: &'static str) {
    let _ = NAME.set(name);
}

/// What the program is called: `wrs` where nobody has said otherwise.
pub fn program() -> &'static str {
    NAME.get().copied().unwrap_or("wrs")
}

/// A text about `wrs COMMAND` with the program's own name in its place.
pub fn in_own_name(text: &str, program: &str) -> String {
    text.replace("wrs ", &format!("{program} "))
}
