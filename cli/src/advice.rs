//! Advice for words that users try as commands, where the feature exists under another name or only as a route.

use std::ffi::OsString;

use wrs_core::config::ConfigError;

use crate::program::{in_own_name, program};

/// The words, and where their feature is.
const ADVICE: [(&[&str], &str); 4] = [
    (&["ban", "block"], r#"To ban a user, send POST /revocations with {"user":"ada","ban":"1h"} and the API token."#),
    (&["unban", "unblock"], "To lift a ban, send DELETE /revocations?user=ada with the API token."),
    (
        &["revoke", "logout"],
        r#"To revoke a user's tokens, send POST /revocations with {"user":"ada"} and the API token. For a scoped token, run "wrs token CHANNEL --revoke ID"."#,
    ),
    (
        &["kick", "disconnect"],
        r#"To disconnect a client, find it with "wrs connections", and send DELETE /connections/{client} with the API token. To keep a user out, use POST /revocations."#,
    ),
];

/// The message for an invalid command line. `arguments` are those after the program's name.
pub fn usage_message(error: &ConfigError, arguments: &[OsString]) -> String {
    advice(error, arguments).unwrap_or_else(|| error.message(arguments.iter().cloned()))
}

fn advice(error: &ConfigError, arguments: &[OsString]) -> Option<String> {
    // After a flag, a word that resembles no command is reported as a stray value.
    let (ConfigError::UnknownCommand { position, .. } | ConfigError::Stray { position, .. }) = error else {
        return None;
    };
    let typed = arguments.get(position.checked_sub(1)?)?.to_str()?.to_ascii_lowercase();
    let (_, advice) = ADVICE.iter().find(|(words, _)| words.contains(&typed.as_str()))?;
    Some(format!("Unknown command {typed:?}. {}", in_own_name(advice, program())))
}
