//! Fatal errors: a message and an exit code. The message has one line per error.

use std::io;
use std::process::ExitCode;

use crate::process::output;

/// The configuration is invalid, or the system is unsupported.
const BAD_CONFIGURATION: u8 = 2;
/// A failure at run time, such as a port in use or exhausted resources.
const CANNOT_RUN: u8 = 1;

/// The reason why a server could not start or had to stop.
#[derive(Debug)]
pub struct Failure {
    code: u8,
    why: String,
}

impl Failure {
    /// An error that the operator must fix before restarting. The exit code is 2.
    pub fn bad_configuration(why: impl Into<String>) -> Self {
        Failure { code: BAD_CONFIGURATION, why: why.into() }
    }

    /// An error that may be temporary. The exit code is 1.
    pub fn cannot_run(why: impl Into<String>) -> Self {
        Failure { code: CANNOT_RUN, why: why.into() }
    }

    /// Returns a function that turns an I/O error into a failure with exit code 1. `what` is the prefix of the message.
    pub fn cannot(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |error| Failure::cannot_run(format!("{what}: {error}"))
    }

    /// Rewrites the message.
    pub(crate) fn map_why(self, rewrite: impl FnOnce(&str) -> String) -> Self {
        Failure { why: rewrite(&self.why), ..self }
    }

    /// Returns the message.
    pub fn why(&self) -> &str {
        &self.why
    }

    /// Writes the message to standard error and returns the exit code.
    pub fn report(&self) -> ExitCode {
        let prefix = format!("{}: ", wrs_client::program());
        output::write_error(format!("{prefix}{}", self.why.replace('\n', &format!("\n{prefix}"))));
        ExitCode::from(self.code)
    }
}
