//! The SQL of each [`Statement`].
//!
//! Each query is one message of the simple protocol, and so one transaction. Nothing outlives it, which a pooler in transaction mode
//! requires, and a node that freezes cannot leave it open. A query that writes returns little, because the server sends its result before
//! it commits, and would hold its locks while a frozen node does not read.

mod inspection;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::time::Duration;

use serde_json::{Value, json};

use crate::interface::LEASE;
use crate::ownership::{Holder, Standing};
use crate::row::{CHANNEL_BYTES_MAX, NEW, OPTIONS_BYTES_MAX, REFUSED, Row, STAYS_REFUSED, WAIT};
use crate::statement::{Cancel, Counts, Failure, LaneRead, Lease, Move, READ_BYTES, Reply, Scope, Statement};
pub use inspection::{Inspection, StuckRow};
pub use tables::Tables;

/// How long a query may take.
pub const TIMEOUT: Duration = Duration::from_secs(15);
/// Rows with at most this much data are read without adding up their sizes, which would double the cost of the read.
const SMALL_BYTES: usize = 2 << 10;
/// A quick deletion takes 32 bytes for each id in its range, so it is used only while there are at most this many ids per row.
const IDS_PER_ROW_MAX: usize = 8;
/// The most rows that a survey counts.
const SURVEY_ROWS_MAX: usize = 1_000_000;
/// The pause between two looks of a statement that waits for a row, in seconds. It is three times the last look if that is longer.
const WAIT_STEP: f64 = 0.016;

/// The database's default may be a stricter isolation, in which even a read can make the application's transactions fail. A statement that
/// waits for a lock must end before its connection is dropped. Row-level security would hide rows silently, and this setting makes it an
/// error. The table is usually empty, so its statistics say nothing about a backlog, and the rest leaves the planner only the index.
const SETTINGS: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '5s'; \
                        SET LOCAL statement_timeout = '15s'; SET LOCAL row_security = off; SET LOCAL jit = off; \
                        SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off; \
                        SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off;";
/// Release 0.12 neither expires a lease that it releases, nor waits to be asked for one that it offers.
const IS_FREE: &str = "(l.expires < clock_timestamp() OR l.offered AND strpos(l.holder, '/') = 0)";

/// The group of a row whose options have been accepted. They may have been encoded twice, and the node ignores the case of a name.
const GROUP: &str = "(SELECT o.value FROM jsonb_each_text(CASE WHEN options #>> '{}' ~ '[{]' THEN (options #>> '{}')::jsonb END) o \
                     WHERE lower(translate(o.key, '-_ ', '')) = 'group' LIMIT 1)";
/// It must not fail for options that are no JSON object.
const IS_COMMAND: &str = r#"options #>> '{}' ~* '"type"[[:space:]]*:[[:space:]]*"(cancel-group|recheck)"'"#;

/// A connection to PostgreSQL.
pub trait Connection {
    /// A row of a result.
    type Row;

    /// Runs a query. Returns the rows of all its statements, and the number of rows that the last has affected.
    fn query(&self, text: &str) -> impl Future<Output = Result<(Vec<Self::Row>, u64), Failure>>;

    /// The text of a column, unless it is NULL.
    fn column(row: &Self::Row, index: usize) -> Option<&str>;
}

/// Classifies an error of the server by its SQLSTATE. A row can cause a data exception, a violation of a constraint, an excess of a limit,
/// or an error in a trigger.
pub fn failure(state: &str, message: &str) -> Failure {
    match state.get(..2) {
        Some("09" | "22" | "23" | "27" | "54" | "P0") => Failure::Row(message.to_owned()),
        _ if state == "42P01" => {
            Failure::Outage(format!("{message}; \"wrs outbox schema\" prints the SQL that creates it"))
        }
        _ => Failure::Outage(message.to_owned()),
    }
}

/// Quotes a text, whatever `standard_conforming_strings` is.
pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''").replace('\0', ""))
}

/// A function that returns a row for each text.
fn texts(texts: &BTreeSet<String>) -> String {
    format!("json_array_elements_text({})", literal(&json!(texts).to_string()))
}

/// The seconds since a time. A difference of timestamps would fail for `infinity`, which a row may have.
fn age(time: &str) -> String {
    format!("date_part('epoch', statement_timestamp()) - date_part('epoch', {time})")
}

fn channel() -> String {
    format!("left(channel, {CHANNEL_BYTES_MAX} + 1)")
}

fn options() -> String {
    format!("left(options::text, {OPTIONS_BYTES_MAX} + 1)")
}

fn is_refused() -> String {
    format!("lane >= '{REFUSED}' AND lane < '{WAIT}'")
}

fn is_held_by(process: &str) -> String {
    format!("split_part(holder, '/', 2) = {}", literal(process))
}

fn counts() -> String {
    format!("l.backlog, l.waiting, l.refused, {}", age("l.oldest"))
}

fn is_in(Scope { floor, stragglers, skipped }: &Scope) -> String {
    let lower = stragglers.iter().map(|(transaction, floor)| {
        format!(", CASE WHEN pg_visible_in_snapshot('{transaction}', pg_current_snapshot()) THEN {floor} END")
    });
    let mut condition = match lower.collect::<String>() {
        lower if lower.is_empty() => format!("lane = '{NEW}' AND id >= {floor}"),
        lower => format!("lane = '{NEW}' AND id >= (SELECT least({floor}::bigint{lower}))"),
    };
    if !skipped.is_empty() {
        condition += &format!(" AND {} NOT IN (SELECT {})", channel(), texts(skipped));
    }
    condition
}

/// The first and the last id of new rows, and a key for each id in between, in hexadecimal. A missing id repeats the key of the next row.
pub(crate) fn keys_by_id(rows: &[Row]) -> Option<(i64, i64, String)> {
    let mut sorted =
        rows.iter().map(|row| (row.lane == NEW).then_some((row.id, &row.key))).collect::<Option<Vec<_>>>()?;
    sorted.sort_unstable();
    let (first, last, mut keys) = (sorted.first()?.0, sorted.last()?.0, Vec::new());
    for (id, key) in sorted {
        let place = usize::try_from(id.abs_diff(first)).ok().filter(|place| *place < IDS_PER_ROW_MAX * rows.len())?;
        keys.resize(place + 1, key.as_str());
    }
    Some((first, last, keys.concat().replace('-', "")))
}

/// A connection on which the tables have been tried.
#[derive(Debug)]
pub struct Session<C> {
    connection: C,
    tables: Tables,
    /// Data beyond this size is not even fetched from disk.
    data_bytes_max: usize,
    /// Whether the database can store every character.
    has_unicode: bool,
}

impl<C: Connection> Session<C> {
    /// Compares the tables with their schema, and tries every grant. Otherwise a row could be published that cannot be deleted.
    ///
    /// # Errors
    /// Why the tables are not usable.
    pub async fn open(connection: C, tables: Tables, data_bytes_max: usize) -> Result<Self, Failure> {
        let Tables { rows, lease } = &tables;
        let trial = format!(
            "SELECT xact, id, key, inserted, channel, data, options FROM {rows} WHERE false;
             UPDATE {rows} SET lane = lane, error = error, sent = sent WHERE false; DELETE FROM {rows} WHERE false;
             INSERT INTO {lease} SELECT * FROM {lease} WHERE false; UPDATE {lease} SET holder = holder WHERE false;
             DO 'BEGIN PERFORM pg_sleep(0); END'; SELECT current_setting('server_encoding') IN ('UTF8', 'SQL_ASCII')"
        );
        let session = Session { connection, tables, data_bytes_max, has_unicode: true };
        let differences = session.names(&session.tables.differences()).await?;
        if !differences.is_empty() {
            let differences = Vec::from_iter(differences).join("; ");
            return Err(Failure::Outage(format!("{differences}; \"wrs outbox schema\" prints what wrs expects")));
        }
        let has_unicode = session.call(&trial).await?.first().is_some_and(|row| Self::is_true(row, 0));
        Ok(Session { has_unicode, ..session })
    }

    fn field<T: FromStr>(row: &C::Row, index: usize) -> Option<T> {
        C::column(row, index)?.parse().ok()
    }

    fn is_true(row: &C::Row, index: usize) -> bool {
        C::column(row, index) == Some("t")
    }

    /// A negative age, after a change of the database's clock, counts as 0.
    fn duration(row: &C::Row, index: usize) -> Option<Duration> {
        Self::field(row, index).map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default())
    }

    fn counts(row: &C::Row) -> Counts {
        let [backlog, waiting, refused] = [0, 1, 2].map(|index| Self::field(row, index).unwrap_or(0));
        Counts { backlog, waiting, refused, oldest: Self::duration(row, 3).unwrap_or_default() }
    }

    async fn query(&self, statements: &str) -> Result<(Vec<C::Row>, u64), Failure> {
        self.connection.query(&format!("{SETTINGS} {statements}")).await
    }

    async fn call(&self, statements: &str) -> Result<Vec<C::Row>, Failure> {
        Ok(self.query(statements).await?.0)
    }

    async fn names(&self, statement: &str) -> Result<BTreeSet<String>, Failure> {
        Ok(self.call(statement).await?.iter().filter_map(|row| Self::field(row, 0)).collect())
    }

    /// Runs a statement.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn execute(&self, statement: &Statement) -> Result<Reply, Failure> {
        let Tables { rows, lease } = &self.tables;
        match statement {
            Statement::Connect => Ok(Reply::Done),
            Statement::Watch => self.watch().await.map(Reply::Lease),
            Statement::Acquire { seen, holder } => self.acquire(seen, holder).await,
            Statement::Ask { seen, holder } => self.ask(seen, holder).await,
            Statement::Renew { holder, claim, in_flight, is_offered } => {
                let renew = format!(
                    "UPDATE {lease} SET expires = clock_timestamp() + interval '{} s', offered = {is_offered},
                         claimed = clock_timestamp() - interval '{} ms', (first_lane, first_id, last_lane, last_id) = ('', {}, '', {})
                     WHERE holder = {} RETURNING pg_current_xact_id(), pg_current_snapshot()",
                    LEASE.as_secs(),
                    in_flight.as_millis(),
                    claim.start(),
                    claim.end(),
                    literal(&holder.0)
                );
                // The text of a snapshot is `xmin:xmax:open,open`.
                let renewed = |row: &C::Row| {
                    let open = C::column(row, 1)?.rsplit(':').next()?.split(',').filter_map(|text| text.parse().ok());
                    Some(Reply::Renewed(Self::field(row, 0)?, open.collect()))
                };
                Ok(self.call(&renew).await?.first().and_then(renewed).unwrap_or(Reply::Denied))
            }
            Statement::Release { process, is_settled } => {
                let claim = if *is_settled { ", first_lane = NULL" } else { "" };
                let release = format!("UPDATE {lease} SET expires = 'epoch' {claim} WHERE {}", is_held_by(process));
                self.call(&release).await.map(|_| Reply::Done)
            }
            Statement::Wait { scope, duration } => self.wait(scope, *duration).await.map(Reply::Found),
            Statement::ReadNew { scope, count } => {
                self.read(&format!("{rows} WHERE {} ORDER BY id LIMIT {count}", is_in(scope)), "id").await
            }
            Statement::ReadLanes(reads) => {
                let reads = reads.iter().enumerate().map(|(turn, LaneRead { lane, from, count })| {
                    json!({"turn": turn, "name": lane, "lowest": from, "size": count})
                });
                let source = format!(
                    "json_to_recordset({}) wanted (turn int, name text, lowest bigint, size int),
                         LATERAL (SELECT * FROM {rows} WHERE lane = name AND id >= lowest ORDER BY id LIMIT size) head ORDER BY turn, id",
                    literal(&Value::from_iter(reads).to_string())
                );
                self.read(&source, "turn, id").await
            }
            Statement::ListLanes { after, count } => {
                let list = format!(
                    "WITH RECURSIVE lanes (name) AS (
                         SELECT {}::text COLLATE \"C\" UNION ALL
                         SELECT (SELECT lane FROM {rows} WHERE lane > name ORDER BY lane LIMIT 1) FROM lanes WHERE name IS NOT NULL)
                     SELECT name FROM lanes OFFSET 1 LIMIT {count}",
                    literal(after)
                );
                self.names(&list).await.map(Reply::Lanes)
            }
            // It looks at their ends, because deleted rows gather at their starts.
            Statement::Occupied(lanes) => {
                let last = format!("SELECT FROM {rows} WHERE lane = name ORDER BY id DESC LIMIT 1");
                self.names(&format!("SELECT name FROM {} names (name), LATERAL ({last}) found", texts(lanes)))
                    .await
                    .map(Reply::Lanes)
            }
            Statement::Delete(published) => self.delete(published).await.map(Reply::Locked),
            Statement::Move { process, moves } => self.move_rows(process, moves).await,
            Statement::Purge(cancels) => self.purge(cancels).await,
            Statement::Survey { process } => self.survey(process).await,
        }
    }

    /// Reads the lease.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn watch(&self) -> Result<Lease, Failure> {
        let Tables { rows, lease } = &self.tables;
        let first =
            |lanes: &str| format!("(SELECT true FROM {rows} WHERE {lanes} ORDER BY lane DESC, id DESC LIMIT 1)");
        let watch = format!(
            "SELECT {}, l.holder, l.offered, is_free, CASE WHEN is_free THEN {} OR {} END
             FROM (SELECT) always LEFT JOIN {lease} l ON l.only_row, LATERAL (SELECT {IS_FREE} IS NOT FALSE AS is_free) free",
            counts(),
            first(&format!("lane = '{NEW}'")),
            first(&format!("lane > '{WAIT}'"))
        );
        let row =
            self.call(&watch).await?.pop().ok_or_else(|| Failure::Outage("the lease cannot be read".to_owned()))?;
        let [is_offered, is_free, is_stranded] = [5, 6, 7].map(|index| Self::is_true(&row, index));
        let holder = Holder(Self::field(&row, 4).unwrap_or_default());
        Ok(Lease { holder, is_free, is_offered, is_stranded, counts: Self::counts(&row) })
    }

    /// Gives the table to a server, or with a guest to nobody. Returns the previous holder.
    ///
    /// # Errors
    /// See [`Failure`].
    pub async fn adopt(&self, standing: &Standing) -> Result<Holder, Failure> {
        self.call(&format!(
            "INSERT INTO {} (holder, expires) VALUES ('', 'epoch') ON CONFLICT DO NOTHING",
            self.tables.lease
        ))
        .await?;
        loop {
            let seen = self.watch().await?.holder;
            if seen.owner() == standing.id() || self.ask(&seen, &seen.asked_by(standing)).await? == Reply::Done {
                return Ok(seen);
            }
        }
    }

    async fn ask(&self, seen: &Holder, holder: &Holder) -> Result<Reply, Failure> {
        // Release 0.12 frees a lease by emptying its holder.
        let ask = format!(
            "UPDATE {} SET holder = {}, expires = CASE WHEN holder = '' THEN 'epoch' ELSE expires END WHERE holder = {}",
            self.tables.lease,
            literal(&holder.0),
            literal(&seen.0)
        );
        Ok(if self.query(&ask).await?.1 > 0 { Reply::Done } else { Reply::Denied })
    }

    async fn acquire(&self, seen: &Holder, holder: &Holder) -> Result<Reply, Failure> {
        let Tables { rows, lease } = &self.tables;
        let take = format!(
            "INSERT INTO {lease} AS l (holder, expires) VALUES ({}, clock_timestamp() + interval '{} s') ON CONFLICT (only_row)
             DO UPDATE SET holder = excluded.holder, expires = excluded.expires, offered = false WHERE l.holder = {} AND {IS_FREE}
             RETURNING CASE WHEN first_lane IS NOT NULL THEN {} END, CASE WHEN first_lane = '' THEN first_id END, last_id",
            literal(&holder.0),
            LEASE.as_secs(),
            literal(&seen.0),
            age("claimed")
        );
        let Some(taken) = self.call(&take).await?.pop() else { return Ok(Reply::Denied) };
        if let Some((first, last)) = Self::field::<i64>(&taken, 1).zip(Self::field::<i64>(&taken, 2)) {
            let mark = format!(
                "UPDATE {rows} SET sent = greatest(inserted, (SELECT claimed FROM {lease})) WHERE ctid = ANY(ARRAY(
                     SELECT ctid FROM {rows} WHERE lane = '{NEW}' AND id BETWEEN {first} AND {last} AND sent IS NULL FOR UPDATE SKIP LOCKED))"
            );
            // Without the mark, the rows still have their keys.
            if let Err(outage @ Failure::Outage(_)) = self.call(&mark).await {
                return Err(outage);
            }
        }
        Ok(Reply::Acquired(Self::duration(&taken, 0)))
    }

    /// Each look has a snapshot of its own, so it sees what has been committed meanwhile. Its block is rolled back, which releases its lock
    /// on the table. Otherwise a vacuum could hardly ever shrink that.
    async fn wait(&self, scope: &Scope, duration: Duration) -> Result<bool, Failure> {
        let look = format!("SELECT FROM {} WHERE {} LIMIT 1", self.tables.rows, is_in(scope));
        let wait = format!(
            "DECLARE rest float8; looked timestamptz; has_row bool; BEGIN LOOP
                 looked := clock_timestamp();
                 BEGIN has_row := EXISTS ({look}); RAISE SQLSTATE 'WRS00'; EXCEPTION WHEN SQLSTATE 'WRS00' THEN END;
                 EXIT WHEN has_row;
                 rest := {} - date_part('epoch', clock_timestamp() - statement_timestamp());
                 EXIT WHEN rest <= 0;
                 PERFORM pg_sleep(least(rest, greatest({WAIT_STEP}, 3 * date_part('epoch', clock_timestamp() - looked))));
             END LOOP; END",
            duration.as_secs_f64()
        );
        let wait = if duration.is_zero() { String::new() } else { format!("DO {};", literal(&wait)) };
        Ok(self.query(&format!("{wait} {look}")).await?.1 > 0)
    }

    /// Reads the rows of `source`, which has the given order.
    async fn read(&self, source: &str, order: &str) -> Result<Reply, Failure> {
        let rows = self.select(source, SMALL_BYTES).await?;
        if rows.iter().all(|row| row.data.is_some()) {
            return Ok(Reply::Rows(rows));
        }
        let before =
            format!("sum(octet_length(data)) OVER (ORDER BY {order} ROWS UNBOUNDED PRECEDING) - octet_length(data)");
        let summed = format!("(SELECT *, {before} AS before FROM (SELECT * FROM {source}) head) summed");
        self.select(&format!("{summed} WHERE before < {READ_BYTES} ORDER BY {order}"), self.data_bytes_max)
            .await
            .map(Reply::Rows)
    }

    /// A text that cannot be converted to UTF-8 fails the whole query. Each row is then tried on its own, and those that have failed are
    /// read without their texts. If another such row appears in between, that is repeated.
    async fn select(&self, source: &str, bytes_max: usize) -> Result<Vec<Row>, Failure> {
        let texts = [channel(), format!("CASE WHEN octet_length(data) <= {bytes_max} THEN data END"), options()];
        let select = |texts: [String; 3], verdict: &str| {
            let (texts, inserted, sent) = (texts.join(", "), age("inserted"), age("sent"));
            format!(
                "SELECT key, lane, id, {texts}, CASE WHEN options IS NOT NULL THEN {inserted} END,
                     CASE WHEN sent IS NOT NULL THEN {sent} END{verdict} FROM {source}"
            )
        };
        let rows = match self.call(&select(texts.clone(), "")).await {
            Err(Failure::Row(_)) => {
                let trial = format!(
                    "DECLARE tried record; failed text := ''; BEGIN
                         FOR tried IN SELECT key, concat_ws(' ', {}) AS texts FROM {source} LOOP BEGIN
                             PERFORM convert_to(tried.texts, 'UTF8');
                         EXCEPTION WHEN data_exception THEN failed := failed || tried.key; END; END LOOP;
                         PERFORM set_config('wrs.unreadable', failed, true); END",
                    texts.join(", ")
                );
                let has_failed = "strpos(current_setting('wrs.unreadable'), key::text) > 0";
                let texts = texts.map(|text| format!("CASE WHEN {has_failed} THEN '' ELSE {text} END"));
                let careful = format!("DO {}; {}", literal(&trial), select(texts, &format!(", {has_failed}")));
                match self.call(&careful).await {
                    Err(Failure::Row(_)) => self.call(&careful).await?,
                    rows => rows?,
                }
            }
            rows => rows?,
        };
        let read = |row: &C::Row| {
            Some(Row {
                key: Self::field(row, 0)?,
                lane: Self::field(row, 1)?,
                id: Self::field(row, 2)?,
                channel: Self::field(row, 3)?,
                data: Self::field(row, 4),
                options: Self::field(row, 5),
                age: Self::duration(row, 6).unwrap_or_default(),
                sent: Self::duration(row, 7),
                is_unreadable: Self::is_true(row, 8),
            })
        };
        let rows: Option<Vec<Row>> = rows.iter().map(read).collect();
        rows.ok_or_else(|| Failure::Outage("the table differs from that of \"wrs outbox schema\"".to_owned()))
    }

    /// Defines `given` as those of these rows that exist, each with its `place`, and locks them unless another transaction does.
    /// `OFFSET 0` makes the planner look up each row, however small it thinks that the table is.
    fn given(&self, changes: impl Iterator<Item = Value>) -> String {
        let rows = &self.tables.rows;
        format!(
            "WITH given AS MATERIALIZED (
                 SELECT g.*, place, NOT EXISTS (SELECT FROM {rows} WHERE ctid = place FOR UPDATE SKIP LOCKED) AS is_locked
                 FROM json_to_recordset({}) g (lane text, id bigint, key uuid, channel text, target text, error text, uncertain boolean),
                     LATERAL (SELECT ctid AS place FROM {rows} WHERE lane = g.lane AND id = g.id AND key = g.key OFFSET 0) found)",
            literal(&Value::from_iter(changes).to_string())
        )
    }

    /// Locking a row first would double the cost of its deletion. So this tries those without an `xmax` first, which were never locked.
    /// So would a list of keys, which PostgreSQL parses, estimates and hashes one by one. Instead, each id has its key's place in one string.
    async fn delete(&self, published: &[Row]) -> Result<BTreeSet<String>, Failure> {
        let rows = &self.tables.rows;
        if let Some((first, last, keys)) = keys_by_id(published) {
            let delete = format!(
                "DELETE FROM {rows} WHERE lane = '{NEW}' AND id BETWEEN {first} AND {last} AND xmax = 0
                     AND uuid_send(key) = substr(decode({}, 'hex'), 16 * (id - {first})::int + 1, 16)",
                literal(&keys)
            );
            if self.query(&delete).await?.1 == published.len() as u64 {
                return Ok(BTreeSet::new());
            }
        }
        let given = self.given(published.iter().map(|row| json!({"lane": row.lane, "id": row.id, "key": row.key})));
        let delete = format!("DELETE FROM {rows} WHERE ctid = ANY(ARRAY(SELECT place FROM given WHERE NOT is_locked))");
        self.names(&format!("{given}, deleted AS ({delete}) SELECT key FROM given WHERE is_locked")).await
    }

    /// An error of wrs can have characters that the database's encoding lacks.
    fn storable(&self, error: &str) -> String {
        let escape =
            |c: char| if c.is_ascii() || self.has_unicode { c.to_string() } else { c.escape_unicode().to_string() };
        error.chars().map(escape).collect()
    }

    async fn move_rows(&self, process: &str, moves: &[Move]) -> Result<Reply, Failure> {
        let Tables { rows, lease } = &self.tables;
        let given = self.given(moves.iter().map(|Move { row, lane, error, is_uncertain }| {
            let error = error.as_ref().map(|error| self.storable(error));
            json!({"lane": row.lane, "id": row.id, "key": row.key, "channel": row.channel, "target": lane, "error": error, "uncertain": is_uncertain})
        }));
        // After the ids have restarted, an older refused row can have the same one.
        let update = format!(
            "{given}, held AS MATERIALIZED (SELECT FROM {lease} WHERE {} FOR SHARE),
             moved AS (
                 UPDATE {rows} r SET error = g.error,
                     sent = CASE WHEN uncertain THEN coalesce(sent, now()) WHEN uncertain IS NULL THEN sent END,
                     lane = CASE WHEN target = '{REFUSED}' AND EXISTS (SELECT FROM {rows} WHERE lane = '{REFUSED}' AND id = g.id OFFSET 0)
                         THEN target || ' ' || g.key ELSE target END
                 FROM given g
                 WHERE r.ctid = place AND g.channel NOT IN (SELECT channel FROM given WHERE is_locked) AND EXISTS (SELECT FROM held))
             SELECT key::text FROM given WHERE is_locked UNION ALL SELECT 'held' FROM held",
            is_held_by(process)
        );
        let mut locked = self.names(&update).await?;
        Ok(if locked.remove("held") { Reply::Locked(locked) } else { Reply::Denied })
    }

    /// It reads the lane of each channel once, for all its groups.
    async fn purge(&self, cancels: &[Cancel]) -> Result<Reply, Failure> {
        let rows = &self.tables.rows;
        let mut bounds = BTreeMap::<&str, BTreeMap<&str, i64>>::new();
        for Cancel { channel, group, id } in cancels {
            let bound = bounds.entry(channel).or_default().entry(group).or_insert(*id);
            *bound = (*id).max(*bound);
        }
        let purge = format!(
            "WITH earlier AS MATERIALIZED (
                 SELECT c.name, place, NOT EXISTS (SELECT FROM {rows} WHERE ctid = place FOR UPDATE SKIP LOCKED) AS is_locked
                 FROM jsonb_each({}) c (name, bounds), LATERAL (
                     SELECT place FROM jsonb_each_text(c.bounds) g (name, bound), LATERAL (
                         SELECT ctid AS place FROM {rows} WHERE lane = '{WAIT} ' || c.name || ' ' || g.name AND id < g.bound::bigint OFFSET 0) own
                     UNION ALL
                     SELECT ctid FROM {rows} WHERE lane = '{WAIT} ' || c.name AND id < (c.bounds ->> {GROUP})::bigint OFFSET 0) found),
             deleted AS (DELETE FROM {rows} WHERE ctid = ANY(ARRAY(SELECT place FROM earlier WHERE NOT is_locked)) RETURNING 1)
             SELECT count(*), NULL FROM deleted UNION ALL SELECT DISTINCT 0, name FROM earlier WHERE is_locked",
            literal(&json!(bounds).to_string())
        );
        let found = self.call(&purge).await?;
        let count = found.iter().filter_map(|row| Self::field::<u64>(row, 0)).sum();
        Ok(Reply::Purged(count, found.iter().filter_map(|row| Self::field(row, 1)).collect()))
    }

    async fn survey(&self, process: &str) -> Result<Reply, Failure> {
        let (Tables { rows, lease }, is_refused) = (&self.tables, is_refused());
        // Only one row with an id can be new at a time.
        let retry = format!(
            "UPDATE {rows} SET lane = CASE WHEN {IS_COMMAND} THEN lane ELSE '{NEW}' END, error = CASE WHEN {IS_COMMAND} THEN '{STAYS_REFUSED}' END
             WHERE ctid = ANY(ARRAY(SELECT DISTINCT ON (id) ctid FROM (
                 SELECT id, ctid FROM {rows} r WHERE {is_refused} AND error IS NULL
                     AND NOT EXISTS (SELECT FROM {rows} WHERE lane = '{NEW}' AND id = r.id OFFSET 0) FOR UPDATE SKIP LOCKED) cleared));"
        );
        let count = format!(
            "SET LOCAL synchronous_commit = off;
             WITH counted AS MATERIALIZED (
                 SELECT count(*) FILTER (WHERE NOT is_refused) AS backlog, count(*) FILTER (WHERE lane > '{WAIT}') AS waiting,
                     count(*) FILTER (WHERE is_refused) AS refused, min(id) FILTER (WHERE lane = '{NEW}') AS lowest,
                     min(inserted) FILTER (WHERE NOT is_refused) AS oldest
                 FROM (SELECT lane, id, inserted, {is_refused} AS is_refused FROM {rows} ORDER BY lane, id LIMIT {SURVEY_ROWS_MAX}) head)
             UPDATE {lease} l SET backlog = c.backlog, waiting = c.waiting, refused = c.refused, oldest = c.oldest
             FROM counted c WHERE {} RETURNING {}, c.lowest",
            is_held_by(process),
            counts()
        );
        let rows = match self.call(&format!("{retry} {count}")).await {
            Err(Failure::Row(_)) => self.call(&count).await?,
            rows => rows?,
        };
        Ok(rows.first().map_or(Reply::Denied, |row| Reply::Counted(Self::counts(row), Self::field(row, 4))))
    }
}
