//! Delivers messages and presence changes to multiplexed connections. Each is encoded once for all recipients with the same format.

use bytes::Bytes;

use super::session::Format;
use super::{Multiplex, matched, output, presence};
use crate::base::id::ChannelId;
use crate::broker::bus::interface::{Batch, Key, MatchedBatch, MatchedItem};
use crate::broker::presence::{PresenceChange, PresenceUpdate};
use crate::protocol::io::Io;

/// A batch of messages, encoded in one format. `frames` keeps the source buffer alive, so that its address identifies the batch.
#[derive(Debug)]
pub(super) struct EncodedBatch {
    frames: Bytes,
    channel: ChannelId,
    format: &'static Format,
    omits_namespace: bool,
    pieces: Vec<output::Piece>,
}

impl Multiplex {
    pub(super) fn on_messages(&mut self, io: &mut Io, key: Key, batch: &Batch) {
        let mut encoded = std::mem::take(&mut self.encoded);
        let Some(conn) = self.index.conn(key) else { return };
        encoded.retain(|known| std::ptr::eq(&known.frames[..], &batch.frames[..]));
        self.with_session_for_output(io, conn, |session| {
            let format = session.client.format;
            let Some(subscription) = session.client.subscriptions.by_key(key) else { return };
            let channel = subscription.channel;
            let omits_namespace = subscription.omits_namespace;
            let is_wanted = |candidate: &EncodedBatch| {
                (candidate.channel, candidate.format, candidate.omits_namespace) == (channel, format, omits_namespace)
            };
            if !encoded.iter().any(is_wanted) {
                let pieces = format.encode_messages(&subscription.label(session.io.cx.config), batch.messages());
                encoded.push(EncodedBatch { frames: batch.frames.clone(), channel, format, omits_namespace, pieces });
            }
            if let Some(known) = encoded.iter().find(|known| is_wanted(known)) {
                session.write_pieces(Some(key), &known.pieces);
            }
        });
        if batch.is_repeated {
            self.encoded = encoded;
        }
    }

    pub(super) fn on_matched(&mut self, io: &mut Io, matched: &MatchedBatch) {
        for items in matched.items.chunk_by(MatchedItem::shares_write_with) {
            let mut delivery = matched::Delivery::new(&matched.pattern, items, |key| self.index.publisher(key));
            for key in &matched.recipients {
                if let Some(conn) = self.index.conn(*key) {
                    self.with_session_for_output(io, conn, |session| delivery.send(session, *key));
                }
            }
        }
    }

    pub(super) fn on_presence(&mut self, io: &mut Io, update: &PresenceUpdate) {
        let Some(channel) = io.channel_label(update.channel) else {
            return;
        };
        let mut encoded: Vec<(&Format, Bytes)> = Vec::new();
        let has_states = update.changes.iter().any(PresenceChange::is_state);
        for key in &update.recipients {
            let Some(conn) = self.index.conn(*key) else { continue };
            self.with_session_for_output(io, conn, |session| {
                let format = session.client.format;
                let known = encoded.iter().find(|(known, _)| *known == format).map(|(_, bytes)| bytes.clone());
                let bytes = known.unwrap_or_else(|| {
                    let bytes = presence::encode_changes(format, &channel, &update.changes);
                    encoded.push((format, bytes.clone()));
                    bytes
                });
                if has_states { session.send_states(bytes) } else { session.send_encoded(bytes) }
            });
        }
    }
}
