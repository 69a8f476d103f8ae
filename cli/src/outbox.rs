//! `wrs outbox schema`. The server binary supplies the SQL, because its forwarder depends on it.

use std::process::ExitCode;

use wrs_core::config::Options;

use crate::arguments::Read;
use crate::failure::Failure;
use crate::grammar::{CONFIG, Grammar, flag};
use crate::stdio::Output;

/// The grammar of `outbox`.
pub(crate) const GRAMMAR: Grammar = Grammar {
    usage: "outbox schema",
    about: "Prints the SQL that creates the outbox table and its lease table in PostgreSQL. Add it to your migrations, \
            or pipe it to psql. It connects to nothing.",
    flags: &[CONFIG, flag("--outbox-table", "NAME", "the table (default: WRS_OUTBOX_TABLE)")],
    positionals: 1..=1,
    choices: "schema",
    needs_node: false,
};

/// Runs `wrs outbox`. `schema` returns the SQL for a table, or why its name is invalid.
pub fn run_outbox(
    arguments: &[String],
    options: &Options,
    schema: impl FnOnce(&str) -> Result<String, String>,
) -> ExitCode {
    let run = || {
        let mut arguments = match GRAMMAR.read(arguments)? {
            Read::Help(text) => return Ok(text),
            Read::Arguments(arguments) => arguments,
        };
        if !arguments.next().is_some_and(|action| action.eq_ignore_ascii_case("schema")) {
            return Err(Failure::usage("expected outbox schema"));
        }
        schema(arguments.data("--outbox-table").unwrap_or(options.outbox_table())).map_err(Failure::usage)
    };
    match run().and_then(|text| smol::block_on(Output::new().last(text.trim_end().as_bytes()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
