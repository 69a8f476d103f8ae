//! The errors of a command, and their exit codes.

use std::process::ExitCode;

use crate::stderr::remark;

/// The conventional exit code after Ctrl-C: 128 plus SIGINT.
pub(crate) const INTERRUPTED: u8 = 130;

/// The reason why a command ended early. The messages never contain a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// The command line is invalid.
    Usage(String),
    /// The node refused the request, is unreachable or closed the connection. The message is a single line.
    Refused(String),
    /// A WebSocket could not be opened, as happens behind some proxies. Commands that can do so fall back to plain HTTP.
    Barred(String),
    /// The user pressed Ctrl-C before the command finished.
    Interrupted,
    /// The reader of standard output closed the pipe, which counts as success.
    OutputClosed,
}

impl Failure {
    /// Prints the error to standard error and returns the exit code.
    pub(crate) fn report(self) -> ExitCode {
        match self {
            Failure::Usage(why) => {
                remark(&why);
                ExitCode::from(2)
            }
            Failure::Refused(why) => {
                remark(&why);
                ExitCode::from(1)
            }
            Failure::Barred(why) => {
                remark(&format!("{why}; sub, pub and req also work without WebSockets"));
                ExitCode::from(1)
            }
            Failure::Interrupted => ExitCode::from(INTERRUPTED),
            Failure::OutputClosed => ExitCode::SUCCESS,
        }
    }

    /// Creates an error that was caused by the node or the network.
    pub(crate) fn refused(why: impl Into<String>) -> Failure {
        Failure::Refused(why.into())
    }

    /// Marks a refusal as specific to WebSockets, so that a plain HTTP request may still succeed.
    pub(crate) fn barred(self) -> Failure {
        match self {
            Failure::Refused(why) => Failure::Barred(why),
            other => other,
        }
    }

    /// Creates an error for an invalid command line.
    pub(crate) fn usage(why: impl Into<String>) -> Failure {
        Failure::Usage(why.into())
    }
}
