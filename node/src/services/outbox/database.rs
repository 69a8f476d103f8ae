//! The connection to PostgreSQL, and every statement of the forwarder.
//!
//! Each call is one message of the simple protocol, and so one transaction. Nothing outlives it, which a pooler in transaction mode
//! requires, and a node that freezes cannot leave it open. A call that writes returns little, because the server sends its result before
//! it commits, and would hold its locks while a frozen node does not read.

use std::collections::BTreeSet;
use std::error::Error;
use std::str::FromStr;
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};
use wrs_core::host::OutboxMetrics;

use super::round::Move;
use super::row::{CHANNEL_BYTES_MAX, NEW, OPTIONS_BYTES_MAX, Position, REFUSED, Row, WAIT};
use super::url::Server;

/// How long a lease lasts after its renewal, by the database's clock.
pub(super) const LEASE: Duration = Duration::from_secs(6);
/// A read ends with the row that takes its data beyond this size.
pub(super) const READ_BYTES: usize = 1 << 20;
/// Rows with at most this much data are read without adding up their sizes, which would double the cost of the read.
const SMALL_BYTES: usize = 2 << 10;
/// The most rows that a survey counts.
const SURVEY_ROWS_MAX: usize = 1_000_000;
const TIMEOUT: Duration = Duration::from_secs(15);
/// PostgreSQL cuts a name after 63 bytes, and that of the lease table is 6 longer.
const NAME_BYTES_MAX: usize = 57;

/// The table is usually empty, so its statistics say nothing about a backlog. These settings leave the planner only the index.
const USE_INDEX: &str = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off;";
/// The database's default may be a stricter isolation. A statement that waits for a lock must end before its connection is dropped.
/// Row-level security would hide rows silently, and this setting makes it an error.
const FOR_ALL: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '5s'; \
                       SET LOCAL row_security = off; \
                       SET LOCAL enable_sort = off; SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off;";
/// The lease's columns that [`read_counts`] reads.
const COUNTS: &str = "l.backlog, l.waiting, l.refused, date_part('epoch', clock_timestamp() - l.oldest)";

/// The quoted names of both tables.
#[derive(Clone, Debug)]
pub(super) struct Tables {
    pub(super) rows: String,
    lease: String,
}

impl Tables {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        fn unquoted(part: &str) -> &str {
            part.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(part)
        }
        let is_valid = |part: &&str| (1..=NAME_BYTES_MAX).contains(&part.len()) && !part.contains(char::is_control);
        let parts: Vec<&str> = text.split('.').map(unquoted).collect();
        if parts.len() > 2 || !parts.iter().all(is_valid) {
            return Err(format!("WRS_OUTBOX_TABLE must be NAME or SCHEMA.NAME, each of 1 to {NAME_BYTES_MAX} bytes"));
        }
        let name = parts.iter().map(|part| part.replace('"', "\"\"")).collect::<Vec<_>>().join("\".\"");
        Ok(Tables { rows: format!("\"{name}\""), lease: format!("\"{name}_lease\"") })
    }

    pub(super) fn schema(&self) -> String {
        let parts = include_str!("schema.sql").split("{table}").map(|part| part.replace("{lease}", &self.lease));
        parts.collect::<Vec<_>>().join(&self.rows)
    }
}

/// Quotes a text, whatever `standard_conforming_strings` is.
pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''").replace('\0', ""))
}

/// A function that returns a row for each text.
fn texts(texts: &BTreeSet<String>) -> String {
    format!("json_array_elements_text({})", literal(&json!(texts).to_string()))
}

fn position((lane, id): &Position) -> String {
    format!("({}, {id})", literal(lane))
}

/// The condition for those of the selected rows that no other transaction locks.
fn unlocked(table: &str, condition: &str) -> String {
    format!("ctid = ANY(ARRAY(SELECT ctid FROM {table} WHERE {condition} FOR UPDATE SKIP LOCKED))")
}

fn rows_of(messages: Vec<SimpleQueryMessage>) -> impl Iterator<Item = SimpleQueryRow> {
    messages.into_iter().filter_map(|message| if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None })
}

fn field<T: FromStr>(row: &SimpleQueryRow, index: usize) -> Option<T> {
    row.try_get(index).ok()??.parse().ok()
}

/// A negative age, after a change of the database's clock, counts as 0.
fn age(row: &SimpleQueryRow, index: usize) -> Option<Duration> {
    field(row, index).map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default())
}

fn read_row(row: &SimpleQueryRow) -> Option<Row> {
    Some(Row {
        key: field(row, 0)?,
        lane: field(row, 1)?,
        id: field(row, 2)?,
        channel: field(row, 3)?,
        data: field(row, 4),
        options: field(row, 5),
        age: age(row, 6).unwrap_or_default(),
        sent: age(row, 7),
    })
}

fn read_counts(row: &SimpleQueryRow, metrics: &mut OutboxMetrics) {
    [metrics.backlog, metrics.waiting, metrics.refused] = [0, 1, 2].map(|index| field(row, index).unwrap_or(0));
    metrics.oldest = age(row, 3).unwrap_or_default();
}

/// Says what has failed. The driver's errors contain no part of the URL, and the server's at most the user and the database.
fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(error), _) if *error.code() == SqlState::UNDEFINED_TABLE => {
            format!("{}; \"wrs outbox schema\" prints the SQL that creates it", error.message())
        }
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) => match cause.downcast_ref().and_then(crate::services::tls::describe) {
            Some(why) => why.replace("SSL_CERT_FILE", "sslrootcert"),
            None => format!("{error}: {cause}"),
        },
        (None, None) => error.to_string(),
    }
}

async fn within<T>(call: impl Future<Output = Result<T, tokio_postgres::Error>>) -> Result<T, String> {
    let late = |_| format!("the database has not responded within {} seconds", TIMEOUT.as_secs());
    timeout(TIMEOUT, call).await.map_err(late)?.map_err(|error| describe(&error))
}

/// Every error is a sentence for the log, and ends the use of the connection.
pub(super) struct Database {
    client: Client,
    connection: JoinHandle<Result<(), tokio_postgres::Error>>,
    tables: Tables,
    /// This process's name in the lease, as a literal.
    holder: String,
}

impl Drop for Database {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

impl Database {
    /// Connects, and tries every column and grant. Otherwise a row could be published that cannot be deleted.
    pub(super) async fn connect(server: &Server, tables: &Tables, holder: &str) -> Result<Self, String> {
        let (client, connection) = within(server.config.connect(server.tls.clone())).await?;
        let database =
            Database { client, connection: tokio::spawn(connection), tables: tables.clone(), holder: literal(holder) };
        let Tables { rows, lease } = tables;
        let statements = format!(
            "SELECT xact, id, key, inserted, channel, data, options FROM {rows} WHERE false;
             UPDATE {rows} SET lane = lane, error = error, sent = sent WHERE false; DELETE FROM {rows} WHERE false;
             INSERT INTO {lease} SELECT * FROM {lease} WHERE false; UPDATE {lease} SET holder = holder WHERE false"
        );
        database.call(&statements).await.map(|_| database)
    }

    async fn send(&self, statements: &str) -> Result<Vec<SimpleQueryMessage>, String> {
        within(self.client.simple_query(&format!("{FOR_ALL} {USE_INDEX} {statements}"))).await
    }

    async fn call(&self, statements: &str) -> Result<Vec<SimpleQueryRow>, String> {
        Ok(rows_of(self.send(statements).await?).collect())
    }

    fn may_take_lease(&self) -> String {
        format!("l.holder = {} OR l.offered OR l.expires < clock_timestamp()", self.holder)
    }

    fn lease_end() -> String {
        format!("clock_timestamp() + interval '{} seconds'", LEASE.as_secs())
    }

    /// Reads the holder's counts without a lock, and returns whether the lease is free.
    pub(super) async fn watch_lease(&self, metrics: &mut OutboxMetrics) -> Result<bool, String> {
        let rows =
            self.call(&format!("SELECT {COUNTS}, {} FROM {} l", self.may_take_lease(), self.tables.lease)).await?;
        let Some(row) = rows.first() else { return Ok(true) };
        read_counts(row, metrics);
        Ok(field(row, 4) == Some('t'))
    }

    /// Takes the lease if it is free, and marks the rows that its last holder may have sent.
    pub(super) async fn acquire(&self) -> Result<bool, String> {
        let (Tables { rows, lease }, holder) = (&self.tables, &self.holder);
        let take = format!(
            "INSERT INTO {lease} AS l (holder, expires) VALUES ({holder}, {}) ON CONFLICT (only_row)
             DO UPDATE SET holder = excluded.holder, expires = excluded.expires, offered = false WHERE {}
             RETURNING first_lane, first_id, last_lane, last_id",
            Self::lease_end(),
            self.may_take_lease()
        );
        let Some(taken) = self.call(&take).await?.pop() else { return Ok(false) };
        let end = |index| Some(position(&(field(&taken, index)?, field(&taken, index + 1)?)));
        if let Some((first, last)) = end(0).zip(end(2)) {
            let claimed = unlocked(rows, &format!("(lane, id) >= {first} AND (lane, id) <= {last} AND sent IS NULL"));
            let sent = format!("greatest(inserted, (SELECT claimed FROM {lease}))");
            self.call(&format!("UPDATE {rows} SET sent = {sent} WHERE {claimed}")).await?;
        }
        Ok(true)
    }

    /// Extends the lease, and stores the range of the rows that may be sent from now on, if there is one. Returns the number of its own
    /// transaction and of the oldest open one, or `None` if another node has the lease.
    pub(super) async fn renew(
        &self,
        claim: Option<&(Position, Position)>,
        is_offered: bool,
    ) -> Result<Option<(u64, u64)>, String> {
        let claim = claim.map(|(first, last)| {
            let (first, last) = (position(first), position(last));
            format!(", claimed = clock_timestamp(), (first_lane, first_id) = {first}, (last_lane, last_id) = {last}")
        });
        let renew = format!(
            "UPDATE {} SET expires = {}, offered = {is_offered} {} WHERE holder = {}
             RETURNING pg_current_xact_id(), pg_snapshot_xmin(pg_current_snapshot())",
            self.tables.lease,
            Self::lease_end(),
            claim.unwrap_or_default(),
            self.holder
        );
        Ok(self.call(&renew).await?.first().and_then(|row| field(row, 0).zip(field(row, 1))))
    }

    /// Frees the lease. `is_settled` says that no row is in flight.
    pub(super) async fn release(&self, is_settled: bool) -> Result<(), String> {
        let (lease, claim) = (&self.tables.lease, if is_settled { ", first_lane = NULL" } else { "" });
        let release = format!("UPDATE {lease} SET holder = '', offered = true {claim} WHERE holder = {}", self.holder);
        self.call(&release).await.map(drop)
    }

    /// Whether there is a new row. An idle forwarder sends little else, so it is as short as possible.
    pub(super) async fn has_new_rows(&self, floor: i64) -> Result<bool, String> {
        let rows = &self.tables.rows;
        let probe = format!("{USE_INDEX} SELECT id FROM {rows} WHERE lane = '{NEW}' AND id >= {floor} LIMIT 1");
        Ok(rows_of(within(self.client.simple_query(&probe)).await?).next().is_some())
    }

    /// Reads up to `count` rows from a position on: either new rows or waiting ones. Data beyond `bytes_max` is not even fetched from disk.
    pub(super) async fn read(
        &self,
        (from, count): (Position, usize),
        bytes_max: usize,
        skipped: &BTreeSet<String>,
    ) -> Result<Vec<Row>, String> {
        let channel = format!("left(channel, {CHANNEL_BYTES_MAX} + 1)");
        let (mut condition, order) = match &from {
            (lane, id) if lane == NEW => (format!("lane = '{NEW}' AND id >= {id}"), "id"),
            _ => (format!("(lane, id) >= {}", position(&from)), "lane, id"),
        };
        if !skipped.is_empty() {
            condition += &format!(" AND {channel} NOT IN (SELECT {})", texts(skipped));
        }
        let select = async |source: &str, bytes_max: usize| {
            let read = format!(
                "SELECT key, lane, id, {channel}, CASE WHEN octet_length(data) <= {bytes_max} THEN data END,
                     left(options::text, {OPTIONS_BYTES_MAX} + 1),
                     CASE WHEN options IS NOT NULL THEN date_part('epoch', now() - inserted) END, date_part('epoch', now() - sent)
                 FROM {source}"
            );
            let rows: Option<Vec<Row>> = rows_of(self.send(&read).await?).map(|row| read_row(&row)).collect();
            rows.ok_or_else(|| "the table differs from that of \"wrs outbox schema\"".to_owned())
        };
        let head = format!("{} WHERE {condition} ORDER BY {order} LIMIT {count}", self.tables.rows);
        let rows = select(&head, SMALL_BYTES).await?;
        if rows.iter().all(|row| row.data.is_some()) {
            return Ok(rows);
        }
        let before =
            format!("sum(octet_length(data)) OVER (ORDER BY {order} ROWS UNBOUNDED PRECEDING) - octet_length(data)");
        let summed = format!("(SELECT *, {before} AS before FROM (SELECT * FROM {head}) head) summed");
        select(&format!("{summed} WHERE before < {READ_BYTES} ORDER BY {order}"), bytes_max).await
    }

    /// Returns those lanes that have rows. It looks at their ends, because deleted rows gather at their starts.
    pub(super) async fn occupied(&self, lanes: &BTreeSet<String>) -> Result<BTreeSet<String>, String> {
        let find = format!(
            "SELECT name FROM {} names (name), LATERAL (SELECT FROM {} WHERE lane = name ORDER BY id DESC LIMIT 1) found",
            texts(lanes),
            self.tables.rows
        );
        Ok(self.call(&find).await?.iter().filter_map(|row| field(row, 0)).collect())
    }

    /// Deletes published rows of one lane cheaply, and returns whether those were all. A row that was ever locked has an `xmax`.
    async fn delete_all(&self, published: &[Row]) -> Result<bool, String> {
        let Some(Row { lane, id, .. }) = published.first() else { return Ok(true) };
        let (first, last) =
            published.iter().fold((*id, *id), |(first, last), row| (row.id.min(first), row.id.max(last)));
        let keys = published.iter().map(|row| row.key.as_str()).collect::<Vec<_>>().join(",");
        let delete = format!(
            "DELETE FROM {} WHERE lane = {} AND id BETWEEN {first} AND {last} AND xmax = 0 AND key = ANY({})",
            self.tables.rows,
            literal(lane),
            literal(&format!("{{{keys}}}"))
        );
        let result = self.send(&delete).await?.pop();
        Ok(matches!(result, Some(SimpleQueryMessage::CommandComplete(count)) if count == published.len() as u64))
    }

    /// Deletes the published rows, which needs no lease, and moves others, which does. Returns the ids of the rows that another
    /// transaction locks. No row of their channels moves, because it could then overtake them.
    pub(super) async fn settle(&self, published: &[Row], moves: &[Move]) -> Result<BTreeSet<i64>, String> {
        let published = if self.delete_all(published).await? { &[] } else { published };
        let moves = moves.iter().map(|moved| (&moved.row, Some(&moved.lane), moved.error.as_ref(), moved.is_uncertain));
        let changes = published.iter().map(|row| (row, None, None, false)).chain(moves).map(|(row, to, error, is_uncertain)| {
            json!({"lane": row.lane, "id": row.id, "key": row.key, "channel": row.channel, "target": to, "error": error, "uncertain": is_uncertain})
        });
        let (changes, Tables { rows, lease }) = (Vec::from_iter(changes), &self.tables);
        if changes.is_empty() {
            return Ok(BTreeSet::new());
        }
        // `OFFSET 0` makes the planner look up each row, however small it thinks that the table is.
        let settle = format!(
            "WITH given AS MATERIALIZED (
                 SELECT g.*, place, NOT EXISTS (SELECT FROM {rows} WHERE ctid = place FOR UPDATE SKIP LOCKED) AS is_locked
                 FROM json_to_recordset({}) g (lane text, id bigint, key uuid, channel text, target text, error text, uncertain boolean),
                     LATERAL (SELECT ctid AS place FROM {rows} WHERE lane = g.lane AND id = g.id AND key = g.key OFFSET 0) found),
             deleted AS (DELETE FROM {rows} WHERE ctid = ANY(ARRAY(SELECT place FROM given WHERE target IS NULL AND NOT is_locked))),
             moved AS (
                 UPDATE {rows} r SET lane = target, error = g.error, sent = coalesce(sent, CASE WHEN uncertain THEN now() END) FROM given g
                 WHERE r.ctid = place AND target IS NOT NULL AND g.channel NOT IN (SELECT channel FROM given WHERE is_locked)
                     AND EXISTS (SELECT FROM {lease} WHERE holder = {} FOR SHARE))
             SELECT id FROM given WHERE is_locked",
            literal(&json!(changes).to_string()),
            self.holder
        );
        Ok(self.call(&settle).await?.iter().filter_map(|row| field(row, 0)).collect())
    }

    /// Makes the rows whose error was cleared new again, and counts the rows for all nodes. Returns the lowest id of a new row.
    pub(super) async fn survey(&self, metrics: &mut OutboxMetrics) -> Result<Option<i64>, String> {
        let (Tables { rows, lease }, holder) = (&self.tables, &self.holder);
        let cleared = unlocked(rows, &format!("lane = '{REFUSED}' AND error IS NULL"));
        let survey = format!(
            "SET LOCAL synchronous_commit = off; UPDATE {rows} SET lane = '{NEW}' WHERE {cleared};
             WITH counted AS MATERIALIZED (
                 SELECT count(*) FILTER (WHERE lane <> '{REFUSED}') AS backlog, count(*) FILTER (WHERE lane > '{WAIT}') AS waiting,
                     count(*) FILTER (WHERE lane = '{REFUSED}') AS refused, min(id) FILTER (WHERE lane = '{NEW}') AS lowest,
                     min(inserted) FILTER (WHERE lane <> '{REFUSED}') AS oldest
                 FROM (SELECT lane, id, inserted FROM {rows} ORDER BY lane, id LIMIT {SURVEY_ROWS_MAX}) head)
             UPDATE {lease} l SET backlog = c.backlog, waiting = c.waiting, refused = c.refused, oldest = c.oldest
             FROM counted c WHERE holder = {holder} RETURNING {COUNTS}, c.lowest"
        );
        Ok(self.call(&survey).await?.first().inspect(|row| read_counts(row, metrics)).and_then(|row| field(row, 4)))
    }
}
