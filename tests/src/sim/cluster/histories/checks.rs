//! The invariants of cursors, deliveries and gaps, which are checked for everything that a client receives.

use serde_json::Value;

use super::{Cursor, HistoryRun, Role, parse_cursor};

/// Parses the message number in a payload.
fn parse_message_number(text: &str) -> Option<u64> {
    text.strip_prefix('#')?.split_once('#')?.0.parse().ok()
}

impl HistoryRun {
    /// Records a message's cursor, from a receipt or a delivery. Invariant: a cursor always names the same message, and a log
    /// stores each message once.
    pub(super) fn record_cursor(&mut self, cursor: &Cursor, message: u64) -> Result<(), String> {
        if self.unrefused_attempts.get(&message) == Some(&0) {
            return Err(format!("message {message} is stored, although all its attempts got 503"));
        }
        let known = *self.message_at.entry(cursor.clone()).or_insert(message);
        if known != message {
            return Err(format!("cursor {}-{} names both message {known} and message {message}", cursor.0, cursor.1));
        }
        // Permitted by docs/durability.md#histories-in-memory: a history that was reset is empty, so it stores a retry again.
        let offset = *self.offsets.entry((cursor.0.clone(), message)).or_insert(cursor.1);
        if offset != cursor.1 {
            return Err(format!("message {message} is stored twice in log {}, at {offset} and {}", cursor.0, cursor.1));
        }
        Ok(())
    }

    /// Handles a 503. Invariant: that attempt has stored nothing.
    pub(super) fn on_refused(&mut self, message: u64) -> Result<(), String> {
        let attempts = self.unrefused_attempts.entry(message).or_insert(1);
        *attempts -= 1;
        if *attempts == 0 && self.message_at.values().any(|stored| *stored == message) {
            return Err(format!("all attempts at message {message} got 503, although it is stored"));
        }
        Ok(())
    }

    /// Handles a retry that was refused with `outcome-unknown`. Invariant: that happens only if keys are evicted.
    pub(super) fn on_unknown(&mut self, message: u64) -> Result<(), String> {
        self.unknown_outcomes += 1;
        self.unconfirmed_posts.retain(|open| *open != message);
        // Permitted by docs/publish.md#retry-safely: a retry is refused if its key may have been forgotten.
        if self.evicts_keys {
            Ok(())
        } else {
            Err(format!("message {message} got outcome-unknown although no keys are evicted"))
        }
    }

    /// The messages that readers must get: those of connected senders, if the run allows no loss.
    pub(super) fn required_messages(&self) -> Vec<u64> {
        let senders = self.conns.values().filter(|conn| matches!(conn.role, Role::Sender | Role::Publisher));
        // Permitted by docs/history.md#detect-missed-messages: readers miss the messages of a gap.
        let is_complete = !self.may_be_reset && !self.evicts_keys && self.gaps == 0;
        senders.flat_map(|conn| conn.sent.iter().copied()).filter(|_| is_complete).collect()
    }

    /// Records a delivery. Invariant: a message directly follows the reader's cursor, or the gap that was reported.
    pub(super) fn check_delivery(&mut self, reader: usize, cursor: Cursor, text: &str) -> Result<(), String> {
        let message =
            parse_message_number(text).ok_or_else(|| format!("reader {reader} received an unknown payload: {text}"))?;
        self.record_cursor(&cursor, message)?;
        self.deliveries += 1;
        let subscriber = &mut self.readers[reader];
        let previous = subscriber.cursor.replace(cursor.clone());
        let follows = match (&previous, subscriber.gap.take()) {
            (None, _) => true,
            (Some(_), Some(None)) => true,
            (Some((log_id, offset)), Some(Some(lost))) => *log_id == cursor.0 && offset + lost + 1 == cursor.1,
            (Some((log_id, offset)), None) => *log_id == cursor.0 && offset + 1 == cursor.1,
        };
        if follows {
            Ok(())
        } else {
            Err(format!(
                "reader {reader} at {previous:?} received {}-{}, which is not the next message",
                cursor.0, cursor.1
            ))
        }
    }

    /// Checks the start of a subscription at `cursor`. Invariant: `exact` resumes at the reader's own cursor, and `new`
    /// occurs only if it had none.
    pub(super) fn check_resume(
        &mut self,
        reader: usize,
        cursor: Cursor,
        resume: &str,
        lost: Option<u64>,
    ) -> Result<(), String> {
        let subscriber = &mut self.readers[reader];
        let previous = subscriber.cursor.replace(cursor.clone());
        subscriber.gap = None;
        match (previous, resume) {
            // Permitted by docs/history.md#detect-missed-messages: a gap can open while a poll without a cursor waits.
            (None, "new" | "gap") => Ok(()),
            (Some(previous), "exact") if previous == cursor => Ok(()),
            (Some(previous), "gap") => self.check_gap(reader, &previous, lost, Some(&cursor)),
            (previous, _) => Err(format!("reader {reader} was at {previous:?}, but resumed at {cursor:?} as {resume}")),
        }
    }

    /// Invariant: a gap's size matches its cursors, and a gap of unknown size leads to a new log. Unless memory is short,
    /// only messages beyond the history's size may be missed.
    pub(in crate::sim::cluster) fn check_gap(
        &mut self,
        reader: usize,
        previous: &Cursor,
        lost: Option<u64>,
        cursor: Option<&Cursor>,
    ) -> Result<(), String> {
        self.gaps += 1;
        let Some(lost) = lost else {
            let is_new_log = cursor.is_none_or(|cursor| cursor.0 != previous.0);
            return match !self.may_be_reset || !is_new_log {
                true => Err(format!(
                    "reader {reader} at {previous:?} got an unjustified gap of unknown size, to {cursor:?}"
                )),
                false => Ok(()),
            };
        };
        if cursor.is_some_and(|cursor| cursor.0 != previous.0 || cursor.1 != previous.1 + lost) {
            return Err(format!(
                "reader {reader} got a gap of {lost} messages, which does not lead from {previous:?} to {cursor:?}"
            ));
        }
        // The log has at most `sent` messages, so the last one missed is among the newest `size`, which must be retained.
        // Permitted by docs/limits.md#history-memory: when memory is full, messages are evicted whatever their retention.
        if !self.evicts_keys && self.sent - (previous.1 + lost).min(self.sent) < self.size {
            return Err(format!(
                "reader {reader} missed {lost} messages after {previous:?}, of which some must be retained ({} sent)",
                self.sent
            ));
        }
        Ok(())
    }

    /// Handles an event other than a message.
    pub(super) fn on_event(&mut self, reader: usize, event: &str, json: &Value) -> Result<(), String> {
        let lost = json["lost"].as_u64();
        match event {
            "open" => {
                let cursor =
                    json["cursor"].as_str().and_then(parse_cursor).ok_or("the cursor is missing or invalid")?;
                self.check_resume(reader, cursor, json["resume"].as_str().unwrap_or_default(), lost)
            }
            "gap" => {
                let previous =
                    self.readers[reader].cursor.clone().ok_or("a gap arrived before the subscription opened")?;
                // Consecutive gaps add up.
                let before = self.readers[reader].gap.unwrap_or(Some(0));
                let lost = before.zip(lost).map(|(before, lost)| before + lost);
                self.readers[reader].gap = Some(lost);
                self.check_gap(reader, &previous, lost, None)
            }
            "beat" | "close" => Ok(()),
            other => Err(format!("reader {reader} received the unexpected event {other}")),
        }
    }

    pub(in crate::sim::cluster) fn on_json(&mut self, reader: usize, json: &Value) -> Result<(), String> {
        if let Some(event) = json["event"].as_str() {
            return self.on_event(reader, event, json);
        }
        let cursor = json["cursor"].as_str().and_then(parse_cursor).ok_or("a message without a cursor")?;
        let text = json["data"].as_str().unwrap_or_default();
        let published =
            parse_message_number(text).and_then(|message| self.meta.get(&message)).cloned().unwrap_or_default();
        let received = ["user", "name"].map(|field| json.get(field).cloned());
        if received != published.clone().map(|value| value.map(Value::from)) {
            return Err(format!("reader {reader} received {json}, but its user and name were {published:?}"));
        }
        self.deliveries_with_meta += u64::from(received != [None, None]);
        self.check_delivery(reader, cursor, text)
    }
}
