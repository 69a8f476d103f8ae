//! The forwarder of an outbox, which publishes the rows of a PostgreSQL table and deletes them. `docs/design/outbox.md` explains it.
//!
//! [`Forwarder`] is a pure state machine. It takes the time and the results of statements and requests, and returns the next ones.
//! [`sql`] turns each [`Statement`] into text for a connection that the driver supplies.
//!
//! | Module | Job |
//! |---|---|
//! | `forwarder` | Connects, waits for the lease, and gives it up |
//! | `ownership` | Who may take the lease |
//! | `tenure` | What the lease's holder does next |
//! | `round`, `row` | The requests for some rows, and what becomes of each |
//! | `floor`, `lanes` | Which new rows and which waiting rows are read next |
//! | `deletions` | The published rows that are still in the table |
//! | `sql` | The statements, the check of the tables, and the list of the rows that stay |
//! | `notes` | What the log has yet to report |

#![forbid(unsafe_code)]

mod deletions;
mod floor;
mod forwarder;
mod interface;
mod lanes;
mod notes;
mod ownership;
mod round;
mod row;
mod settings;
pub mod sql;
mod statement;
mod tenure;
#[cfg(test)]
mod tests;

pub use forwarder::Forwarder;
pub use interface::{Action, Event, Input, LEASE, Metrics, Note, Request, Stream, Time};
pub use ownership::{Holder, Standing};
pub use row::{NEW, REFUSED, Row, WAIT};
pub use settings::Settings;
pub use statement::{Cancel, Counts, Failure, LaneRead, Lease, Move, Reply, Scope, Statement};
