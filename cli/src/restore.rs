//! The command line of `wrs restore`. The server's crate writes the data directory.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use wrs_core::config::Config;
use wrs_core::unstable::backup::Contents;

use crate::arguments::Read;
use crate::backup;
use crate::failure::Failure;
use crate::grammar::{Grammar, flag};
use crate::stdio::Output;

pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "restore FILE|DIR --data-dir DIR [--disable-hooks]",
    about: "Creates a data directory from a backup, or from a copy of a stopped node's data directory. With - as FILE, \
            it reads standard input. A node that starts on the result is a new cluster of one node, whose \
            histories have new cursors and whose leases have ended.",
    flags: &[
        flag("--data-dir", "DIR", "a new or empty directory (default: WRS_DATA_DIR)"),
        flag("--disable-hooks", "", "disable webhooks and stored schedules, as for a trial"),
    ],
    positionals: 1..=1,
    needs_node: false,
    ..Grammar::PLAIN
};

/// The arguments of `wrs restore`.
#[derive(Debug)]
pub struct RestoreRequest {
    source: String,
    target: PathBuf,
    disables_hooks: bool,
}

impl RestoreRequest {
    /// The data directory to create.
    pub fn target(&self) -> &Path {
        &self.target
    }

    /// Whether `--disable-hooks` was given.
    pub fn disables_hooks(&self) -> bool {
        self.disables_hooks
    }

    /// The source, if it is a directory.
    pub fn source_directory(&self) -> Option<&Path> {
        Some(Path::new(&self.source)).filter(|path| path.is_dir() && self.source != backup::STANDARD_STREAM)
    }

    /// Reads the source as a backup, and passes its rows to `on_rows`. Returns its catalogue and a description.
    ///
    /// # Errors
    /// It cannot be read or is invalid, or `on_rows` has failed.
    pub fn read_backup(&self, on_rows: impl FnMut(&[u8]) -> Result<(), String>) -> Result<(Contents, String), String> {
        backup::read(&self.source, on_rows)
    }
}

/// Runs `wrs restore`. `restore` does the work, and returns a description of what it has restored.
pub fn run_restore(
    arguments: &[String],
    config: &Config,
    restore: impl FnOnce(&RestoreRequest) -> Result<String, String>,
) -> ExitCode {
    let run = || {
        let mut arguments = match GRAMMAR.read(arguments)? {
            Read::Help(text) => return Ok(text),
            Read::Arguments(arguments) => arguments,
        };
        let target = arguments.text("--data-dir").map(PathBuf::from).or_else(|| config.data_dir.clone());
        let request = RestoreRequest {
            source: arguments.next().unwrap_or_default(),
            target: target.ok_or_else(|| Failure::usage("restore needs --data-dir with a new or empty directory"))?,
            disables_hooks: arguments.has("--disable-hooks"),
        };
        let description = restore(&request).map_err(Failure::refused)?;
        let hooks = if request.disables_hooks { ", with all webhooks and stored schedules disabled" } else { "" };
        Ok(format!("{description}\nRestored into {}{hooks}.", request.target.display()))
    };
    match run().and_then(|text| smol::block_on(Output::new().last(text.as_bytes()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
