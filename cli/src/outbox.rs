//! `wrs outbox schema` and `wrs outbox adopt`. The server binary does the work, because it has the SQL and the database's driver.

use std::path::PathBuf;
use std::process::ExitCode;

use wrs_core::config::{Config, Options};

use crate::arguments::Read;
use crate::failure::Failure;
use crate::grammar::{CONFIG, Grammar, flag};
use crate::stdio::Output;

/// The grammar of `outbox`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "outbox schema | adopt [--data-dir DIR]",
    about: "schema prints the SQL that creates the outbox table and its lease table in PostgreSQL. Add it to your \
            migrations, or pipe it to psql. adopt hands the table to the installation that has this data directory, \
            and its previous owner stops forwarding. On a relay, it leaves the table without an owner. Run it on a \
            server's machine, with the server's settings.",
    flags: &[
        CONFIG,
        flag("--outbox-table", "NAME", "the table (default: WRS_OUTBOX_TABLE)"),
        flag("--data-dir", "DIR", "the new owner's data directory (default: WRS_DATA_DIR)"),
    ],
    positionals: 1..=1,
    choices: "schema|adopt",
    needs_node: false,
};

/// What `wrs outbox` was asked to do.
#[derive(Debug)]
pub struct OutboxCommand {
    /// The name of the table.
    pub table: String,
    /// Whether it adopts the table, instead of printing its SQL.
    pub adopts: bool,
}

/// Runs `wrs outbox`. `execute` gets the settings with the data directory of the arguments, and returns the output.
pub fn run_outbox(
    arguments: &[String],
    mut config: Config,
    options: &Options,
    execute: impl FnOnce(&OutboxCommand, &Config) -> Result<String, String>,
) -> ExitCode {
    let run = || {
        let mut arguments = match GRAMMAR.read(arguments)? {
            Read::Help(text) => return Ok(text),
            Read::Arguments(arguments) => arguments,
        };
        let adopts = match arguments.next().map(|action| action.to_ascii_lowercase()).as_deref() {
            Some("schema") if !arguments.has("--data-dir") => false,
            Some("adopt") => true,
            _ => return Err(Failure::usage("expected outbox schema, or outbox adopt [--data-dir DIR]")),
        };
        config.data_dir = arguments.text("--data-dir").map(PathBuf::from).or(config.data_dir.take());
        let table = arguments.data("--outbox-table").unwrap_or(options.outbox_table()).to_owned();
        let result = execute(&OutboxCommand { table, adopts }, &config);
        result.map_err(|why| if adopts { Failure::refused(why) } else { Failure::usage(why) })
    };
    match run().and_then(|text| smol::block_on(Output::new().last(text.trim_end().as_bytes()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
