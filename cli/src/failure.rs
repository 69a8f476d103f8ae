//! Why a command did not do what it was asked, and the exit code that follows.

use std::process::ExitCode;

use crate::note::remark;

/// Exit code of a program that Ctrl-C ended.
pub const INTERRUPTED: u8 = 130;

/// Why a command ends early. No text here contains a token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The command line cannot be read: whoever wrote it is at fault.
    Usage(String),
    /// The node refused, cannot be reached, or ended the connection; one line that says which.
    Refused(String),
    /// No WebSocket gets through to the node, as behind some proxies; why, in one line. Who can do without one goes on by HTTP.
    Barred(String),
    /// Ctrl-C before the command was done.
    Interrupted,
    /// Whoever reads standard output has had enough, which is no fault.
    OutputClosed,
}

impl Failure {
    /// Says what happened on standard error and gives the exit code.
    pub fn tell(self) -> ExitCode {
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
            // What a shell says of a program that Ctrl-C ended.
            Failure::Interrupted => ExitCode::from(INTERRUPTED),
            Failure::OutputClosed => ExitCode::SUCCESS,
        }
    }

    /// The node or the network is at fault.
    pub fn refused(why: impl Into<String>) -> Failure {
        Failure::Refused(why.into())
    }

    /// The same where only a WebSocket has failed, and a plain request may get through.
    pub fn barred(self) -> Failure {
        match self {
            Failure::Refused(why) => Failure::Barred(why),
            other => other,
        }
    }

    /// The command line is at fault.
    pub fn usage(why: impl Into<String>) -> Failure {
        Failure::Usage(why.into())
    }
}
