//! Cells for presence, feeds and leases on stateless relays.
//!
//! | Module | Contents |
//! |---|---|
//! | `costs`, `growth`, `death` | one cell each |
//! | `operations` | publishes, joins and other operations, each measured as a `Cost` |
//! | `service` | the relays, their engine, and what both have spent |
//! | `crowd` | the clients |

mod costs;
mod crowd;
mod death;
mod growth;
mod operations;
mod service;

use std::io;

use crate::run::Run;

pub(crate) fn run(run: &Run) -> io::Result<()> {
    let Some(program) = run.valkey() else { return Ok(()) };
    if run.wants("stateless-costs") {
        costs::run(run, program)?;
    }
    if run.wants("stateless-growth") {
        growth::run(run, program)?;
    }
    if run.wants("stateless-death") {
        death::run(run, program)?;
    }
    Ok(())
}
