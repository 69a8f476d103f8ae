//! What clients have seen of one channel's messages or tasks. Every message has a unique text.

use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The part of all cursors before the offset.
    log_id: Option<String>,
    texts: BTreeMap<u64, String>,
    offsets: BTreeMap<String, u64>,
    /// The messages for which every attempt got 503 or 409.
    refused: Vec<String>,
    /// The messages that must be stored by the end of the run, although they have no receipt.
    expected: Vec<String>,
    /// Each WebSocket publisher's messages in the order in which it sent them.
    sequences: Vec<Vec<String>>,
    /// The offset of the end of the stream.
    end: Option<u64>,
}

impl Ledger {
    /// The highest offset of a message that any client has seen.
    pub(super) fn newest(&self) -> u64 {
        self.texts.keys().next_back().copied().unwrap_or(0)
    }

    pub(super) fn messages(&self) -> &BTreeMap<u64, String> {
        &self.texts
    }

    pub(super) fn cursor(&self, offset: u64) -> Option<String> {
        self.log_id.as_ref().map(|log_id| format!("{log_id}-{offset}"))
    }

    /// Parses a cursor. No fault in this simulation may reset a log.
    pub(super) fn offset(&mut self, cursor: &str) -> Result<u64, String> {
        let (log_id, offset) = cursor.rsplit_once('-').ok_or_else(|| format!("{cursor:?} is not a cursor"))?;
        let first = self.log_id.get_or_insert_with(|| log_id.to_owned());
        ensure!(first == log_id, "the log was reset: its id changed from {first} to {log_id}");
        offset.parse().map_err(|_| format!("{cursor:?} is not a cursor"))
    }

    /// Records a receipt or a delivery. Invariant: an offset always names the same message, and a message is stored only once.
    pub(super) fn record(&mut self, offset: u64, text: &str) -> Result<(), String> {
        let known = self.texts.entry(offset).or_insert_with(|| text.to_owned());
        ensure!(known == text, "offset {offset} names both {known:?} and {text:?}");
        let known = *self.offsets.entry(text.to_owned()).or_insert(offset);
        ensure!(known == offset, "{text:?} is stored at both {known} and {offset}");
        Ok(())
    }

    pub(super) fn record_end(&mut self, offset: u64) -> Result<(), String> {
        let known = *self.end.get_or_insert(offset);
        ensure!(known == offset, "the stream ends at both {known} and {offset}");
        Ok(())
    }

    pub(super) fn refuse(&mut self, text: &str) {
        self.refused.push(text.to_owned());
    }

    pub(super) fn add_sequence(&mut self, texts: Vec<String>, is_expected: bool) {
        if is_expected {
            self.expected.extend_from_slice(&texts);
        }
        self.sequences.push(texts);
    }

    /// Invariant: refused messages are not stored, expected ones are, each publisher's order is kept, and the end of a stream
    /// directly follows its last message.
    pub(super) fn check(&self) -> Result<(), String> {
        if let Some(text) = self.refused.iter().find(|text| self.offsets.contains_key(*text)) {
            return Err(format!("{text:?} was refused, but is stored"));
        }
        if let Some(text) = self.expected.iter().find(|text| !self.offsets.contains_key(*text)) {
            return Err(format!("{text:?} is lost, although its WebSocket stayed open and got no error"));
        }
        for texts in &self.sequences {
            let offsets: Vec<_> = texts.iter().filter_map(|text| self.offsets.get(text)).collect();
            ensure!(offsets.is_sorted(), "a publisher's messages {texts:?} are stored at {offsets:?}");
        }
        let newest = self.newest();
        ensure!(
            self.end.is_none_or(|end| end == newest + 1),
            "the end at {:?} does not directly follow the last message at {newest}",
            self.end
        );
        Ok(())
    }
}
