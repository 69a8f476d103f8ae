//! Stores a history that was in memory, under its own offsets. Nobody is notified of its messages, because they were delivered from there.

use super::append::Origin;
use super::header::{Content, Header};
use super::history::MESSAGE_CHARGE;
use super::map::Result;
use super::sessions::Outcome;
use super::update::Update;
use super::{feeds, offsets};
use crate::protocol::{Append, Import, ImportedBatch, ImportedKey, ImportedState, KEY_AGE_MS, Refusal, Written};

impl Header {
    /// The quota of a namespace does not apply, because the messages were accepted before it did.
    pub(super) fn import(&mut self, update: &mut Update, import: Import, origin: Origin) -> Result<Outcome> {
        let Import { settings, log, after, batches, closes, state } = import;
        let mut history = match (self.content, Content::new(settings)) {
            _ if log != update.cursor(0).log => return Ok(Err(Refusal::Foreign)),
            (Content::Empty, Content::History(mut new)) => {
                (new.last, new.trimmed) = (after, after);
                new
            }
            (Content::History(history), _) if history.last == after && (batches.is_empty() || !history.is_closed) => {
                history
            }
            _ => return Ok(Err(Refusal::Foreign)),
        };
        let messages = batches.iter().flat_map(|batch| &batch.messages);
        if messages.map(|message| MESSAGE_CHARGE + message.frame.0.len() as u64).sum::<u64>() > origin.room {
            return Ok(Err(Refusal::StorageFull));
        }

        let count = batches.len();
        for (number, ImportedBatch { publisher, time, age_ms, messages }) in (1..).zip(batches) {
            let closes = closes && number == count;
            let append = Append { closes, ..Append::new(settings, publisher.serial, time, messages) };
            history.append_at(update, &append, publisher, update.now.time.saturating_sub(age_ms))?;
        }
        self.content = Content::History(history);
        self.import_state(update, state, origin)?;
        Ok(Ok(Written::Done))
    }

    fn import_state(&mut self, update: &mut Update, state: ImportedState, origin: Origin) -> Result<()> {
        let ImportedState { keys, records, offsets, name, feeds } = state;
        for ImportedKey { digest, offset, age_ms } in keys {
            if age_ms < KEY_AGE_MS && self.keys.find(update, digest)?.is_none() {
                self.keys.insert_for(update, digest, offset, KEY_AGE_MS - age_ms)?;
            }
        }
        for (publisher, record) in records {
            let keys = record.latest_keys(publisher);
            update.publishers.insert(update.map, update.channel, update.now.time, &keys, record)?;
        }
        for (consumer, offset) in offsets {
            offsets::set(update, consumer, Some(&offset))?;
        }
        for (feed, copied) in feeds {
            feeds::add(update, &name, &[feed], copied..self.last(), origin.effects)?;
        }
        Ok(())
    }
}
