//! Lists the rows that stay in the table, for an operator or a test. It needs no lease.

use std::time::Duration;

use super::{Connection, Session, Tables, age, is_refused};
use crate::row::{NEW, WAIT, channel_of, is_of_channel, is_of_group};
use crate::statement::Failure;

/// The most rows of each list.
const ROWS_MAX: usize = 100;

/// A row that was refused or waits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StuckRow {
    /// Its column `id`.
    pub id: i64,
    /// Its column `key`.
    pub key: String,
    /// The start of its channel.
    pub channel: String,
    /// The group that it waits for.
    pub group: Option<String>,
    /// Whether it is a command that waits.
    pub is_command: bool,
    /// Why it was refused.
    pub error: Option<String>,
    /// The time since its insert.
    pub age: Duration,
}

/// What the table has now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Inspection {
    /// Whether a row has not been tried yet.
    pub is_pending: bool,
    /// The newest refused rows, and then the first row of each waiting lane.
    pub rows: Vec<StuckRow>,
}

impl<C: Connection> Session<C> {
    /// Reads the first rows of each kind in one snapshot.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn inspect(&self) -> Result<Inspection, Failure> {
        let (Tables { rows, .. }, is_refused, age) = (&self.tables, is_refused(), age("inserted"));
        // A refused row may have bytes that cannot be converted to UTF-8, and no valid name has any but these.
        let columns = format!("id, key, lane, regexp_replace(left(channel, 200), '[^ -~]', '?', 'g'), error, {age}");
        let inspect = format!(
            "WITH RECURSIVE lanes (name) AS (
                 SELECT '{WAIT}'::text COLLATE \"C\" UNION ALL
                 SELECT (SELECT lane FROM {rows} WHERE lane > lanes.name ORDER BY lane LIMIT 1) FROM lanes WHERE name IS NOT NULL)
             (SELECT {columns} FROM {rows} WHERE {is_refused} ORDER BY lane DESC, id DESC LIMIT {ROWS_MAX}) UNION ALL
             (SELECT head.* FROM lanes, LATERAL (SELECT {columns} FROM {rows} WHERE lane = lanes.name ORDER BY id LIMIT 1) head LIMIT {ROWS_MAX})
             UNION ALL (SELECT {columns} FROM {rows} WHERE lane = '{NEW}' ORDER BY id DESC LIMIT 1)"
        );
        let mut inspection = Inspection { is_pending: false, rows: Vec::new() };
        for row in self.call(&inspect).await? {
            let text = |index| C::column(&row, index).map(str::to_owned);
            let (lane, error) = (text(2).unwrap_or_default(), text(4));
            let is_waiting = lane.starts_with(WAIT);
            // A row whose error was cleared is about to be new.
            inspection.is_pending |= !is_waiting && error.is_none();
            inspection.rows.extend((is_waiting || error.is_some()).then(|| StuckRow {
                id: Self::field(&row, 0).unwrap_or_default(),
                key: text(1).unwrap_or_default(),
                channel: if is_waiting { channel_of(&lane).to_owned() } else { text(3).unwrap_or_default() },
                group: lane.split(' ').nth(2).filter(|_| is_waiting && is_of_group(&lane)).map(str::to_owned),
                is_command: is_waiting && !is_of_channel(&lane) && !is_of_group(&lane),
                error,
                age: Self::duration(&row, 5).unwrap_or_default(),
            }));
        }
        Ok(inspection)
    }
}
