//! The command line of `wrs test-server`. The server's crate runs it.

use std::process::ExitCode;

use crate::arguments::Read;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::stdio::Output;

pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "test-server [--config FILE] [--dir DIR] [--port-api PORT]",
    about: "Starts a server for tests, on loopback and with new secrets and a temporary directory. It takes only the \
            namespaces, size limits, escapes, jwt-user, jwt-info, jwt-max-ttl and outbox-table from FILE, and no setting from the \
            environment. It forwards the outbox at WRS_TEST_OUTBOX. When it is ready, it prints one line of JSON with url, apiToken, jwtSecret, authorizeSecret \
            and dir. The log goes to standard error.\n\n\
            When standard input closes, it exits and deletes the directory. After a signal, the directory remains, \
            and --dir restarts the server with the same port, secrets, settings and data.",
    flags: &[
        flag("--config", "FILE", "file with namespaces and limits (default: those of init)"),
        flag("--dir", "DIR", "the dir that an earlier test server has printed"),
        flag("--port-api", "PORT", "port for clients (default: 0, which is a free one)"),
    ],
    needs_node: false,
    ..Grammar::PLAIN
};

/// The arguments of `wrs test-server`.
#[derive(Debug)]
#[non_exhaustive]
pub struct TestServerRequest {
    /// `--config`.
    pub config: Option<String>,
    /// `--dir`.
    pub directory: Option<String>,
    /// `--port-api`.
    pub port: Option<u16>,
}

impl TestServerRequest {
    /// The file that applies without `--config`.
    pub const DEFAULT_CONFIG: &str = crate::init::TEST_TEMPLATE;

    /// Parses the arguments after the command's name.
    ///
    /// # Errors
    /// The exit code, after the help or a usage error has been printed.
    pub fn parse(arguments: &[String]) -> Result<Self, ExitCode> {
        let arguments = match GRAMMAR.read(arguments).map_err(Failure::report)? {
            Read::Arguments(arguments) => arguments,
            Read::Help(text) => {
                smol::block_on(Output::new().last(text.as_bytes())).map_err(Failure::report)?;
                return Err(ExitCode::SUCCESS);
            }
        };
        Ok(TestServerRequest {
            config: arguments.text("--config").map(str::to_owned),
            directory: arguments.text("--dir").map(str::to_owned),
            port: arguments.number("--port-api", 0..=u16::MAX).map_err(Failure::report)?,
        })
    }
}
