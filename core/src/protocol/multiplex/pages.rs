//! Sends pages of a channel's history to a multiplexed connection, in the formats that the broker does not write itself.
//!
//! Readers of the same large page share its encoding.

use bytes::Bytes;

use super::opening::Held;
use super::output::Positions;
use super::session::{Format, Session};
use crate::api::Response;
use crate::base::cursor::Cursor;
use crate::broker::bus::interface::{Key, Replay};
use crate::codec::encoding::Encoding;
use crate::codec::frame;
use crate::effect::Effect;
use crate::protocol::page_cache::{PageKey, SHARED_MIN};

/// Returns what to send for a page, and moves the reader's cursor.
fn encode_page(
    format: &Format,
    encoding: Encoding,
    label: &str,
    mut positions: Option<&mut Positions>,
    replay: &Replay,
) -> Vec<Bytes> {
    let mut parts = Vec::new();
    for batch in replay.batches() {
        let pieces = format.encode_messages(label, batch.messages());
        match &mut positions {
            Some(positions) => {
                parts.extend(positions.write(encoding, format.has_event_ids, Some(Key::of(replay.client)), &pieces))
            }
            None => parts.extend(pieces.into_iter().map(|piece| piece.bytes)),
        }
    }
    parts
}

impl Session<'_, '_> {
    /// Sends a page, or keeps it until the response starts. Returns the number of bytes that were sent.
    pub(super) fn stream_page(&mut self, replay: &Replay) -> usize {
        let subscription = self.client.subscriptions.by_key(Key::of(replay.client));
        let Some(label) = subscription.map(|subscription| subscription.label(self.io.cx.config)) else { return 0 };
        if !self.is_opening() {
            return self.write_page(&label, replay);
        }
        if !replay.page.frames.is_empty() {
            self.hold(Held::Page(label, replay.clone()));
        }
        0
    }

    /// Sends a page now. Returns the number of bytes that were sent.
    pub(super) fn write_page(&mut self, label: &str, replay: &Replay) -> usize {
        let format = self.client.format;
        let encoding = self.client.info.sender.encoding;
        let conn = self.client.conn();
        let key = Key::of(replay.client);
        let page = &replay.page;
        let positions = &mut self.client.positions;
        let (count, bytes) = replay.batches().fold((0, 0), |(count, bytes), batch| {
            (count + frame::count(&batch.frames) as u64, bytes + batch.frames.len())
        });
        self.io.broker.metrics_mut().messages_out(count, bytes);
        let parts = if bytes < SHARED_MIN || replay.skips_any() {
            encode_page(format, encoding, label, positions.as_mut(), replay)
        } else {
            let id = if format.has_event_ids {
                positions.as_ref().and_then(|positions| positions.id_for(key))
            } else {
                None
            };
            let page_key = PageKey::Multiplexed { before: page.before, encoding, label: label.to_owned(), id };
            let (encoded, _) = self.io.cached_page(replay.channel, bytes, page_key, |_| {
                Response::body("", encode_page(format, encoding, label, positions.as_mut(), replay).concat().into())
            });
            if let Some(positions) = positions {
                positions.advance(key, Cursor { offset: page.before.offset + count, ..page.before });
            }
            vec![encoded.body]
        };
        let length = parts.iter().map(Bytes::len).sum();
        for bytes in parts {
            self.io.cx.out.emit(Effect::Send { conn, bytes });
        }
        length
    }
}
