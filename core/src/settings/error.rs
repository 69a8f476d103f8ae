//! Why the settings are invalid.

use std::ffi::OsString;
use std::fmt;

use crate::base::text::is_same_name;

/// The longest unknown command that an error quotes.
const COMMAND_BYTES_MAX: usize = 12;
const LIST_COMMANDS: &str = "Use --help to list the commands.";
const LIST_FLAGS: &str = "The command \"settings\" lists the flags.";

/// A configuration error, in one line. The program prints it on stderr and exits with 2.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConfigError {
    /// A value that its variable does not allow.
    Value {
        /// The variable.
        name: &'static str,
        /// What was given, shortened; `None` for a secret.
        value: Option<String>,
        /// What is allowed.
        allowed: String,
    },
    /// Values that are legal alone but not together, a value that another one needs and that is missing, or an error in a file.
    Conflict(String),
    /// A flag without its value.
    MissingValue {
        /// The flag.
        flag: String,
    },
    /// A flag that nobody knows.
    UnknownFlag {
        /// The flag without its value.
        flag: String,
        /// The nearest known flag, if one is near.
        meant: Option<String>,
    },
    /// An argument that is not a command. It may be a stray token, so only its position is shown.
    UnknownCommand {
        /// Counted from 1.
        position: usize,
        /// The nearest command, if one is near.
        meant: Option<String>,
    },
    /// An argument behind a flag that does not take it, and no command: most often the rest of a value with spaces.
    Stray {
        /// Counted from 1.
        position: usize,
        /// The flag.
        flag: String,
        /// What the flag takes.
        takes: &'static str,
    },
    /// Bytes that are not UTF-8 where a text is needed.
    NotText {
        /// The variable, the flag or the argument's place.
        name: String,
    },
}

impl ConfigError {
    /// Like `Display`, but it quotes an unknown command among `args`, unless that argument could be a token.
    pub(super) fn quoting_command(&self, args: impl IntoIterator<Item = OsString>) -> String {
        let ConfigError::UnknownCommand { position, meant } = self else { return self.to_string() };
        let mut args = args.into_iter();
        let before: Vec<_> = args.by_ref().take(position.saturating_sub(1)).collect();
        let has_check = before.iter().any(|arg| arg == "check");
        let typed = args.next().and_then(|arg| arg.into_string().ok());
        match typed.filter(|typed| looks_like_command(typed)) {
            Some(typed) if meant.as_ref().is_some_and(|meant| is_same_name(meant, &typed)) => {
                let first = if has_check { "check" } else { "serve" };
                format!("Unexpected command {typed:?} after {first:?}. Give only one command.")
            }
            Some(typed) => format!("Unknown command {typed:?}. {}", hint(meant.as_deref(), LIST_COMMANDS)),
            None => self.to_string(),
        }
    }
}

/// Whether an argument is a short lowercase word. Channel tokens and URLs never are.
fn looks_like_command(arg: &str) -> bool {
    arg.len() <= COMMAND_BYTES_MAX && arg.bytes().all(|b| b.is_ascii_lowercase() || b == b'-')
}

/// The sentence that follows "Unknown command" or "Unknown flag".
fn hint(meant: Option<&str>, advice: &str) -> String {
    match meant {
        Some(meant) => format!("Did you mean {meant:?}?"),
        None => advice.to_owned(),
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigError::Value { name, value: Some(value), allowed } => write!(f, "{name}={value:?}: {allowed}"),
            ConfigError::Value { name, value: None, allowed } => write!(f, "{name}: {allowed}"),
            ConfigError::Conflict(why) => f.write_str(why),
            ConfigError::MissingValue { flag } => write!(f, "{flag} requires a value"),
            ConfigError::UnknownFlag { flag, meant } => {
                write!(f, "Unknown flag {flag:?}. {}", hint(meant.as_deref(), LIST_FLAGS))
            }
            ConfigError::UnknownCommand { position, meant } => {
                write!(f, "Unknown command in argument {position}. {}", hint(meant.as_deref(), LIST_COMMANDS))
            }
            ConfigError::Stray { position, flag, takes } => {
                write!(f, "Unexpected argument {position}: it is not a command, and {flag} takes {takes}.")
            }
            ConfigError::NotText { name } => write!(f, "{name} is not UTF-8 text"),
        }
    }
}

impl std::error::Error for ConfigError {}
