//! Writes messages and channel removals to the subscribers of one wildcard pattern, such as `room:*`. They are encoded once per format.
//!
//! A channel is *uncovered* if it matches the pattern, but the subscriber has no right to receive from it.

use bytes::BytesMut;

use super::event::Event;
use super::output::Piece;
use super::session::{Format, Session};
use super::wildcards::{has_custom_rules, is_guarded};
use crate::base::id::ConnId;
use crate::broker::bus::interface::{Key, MatchedContent, MatchedItem, Publication};
use crate::model::name::ChannelName;
use crate::protocol::io::Io;
use crate::telemetry::metrics::Counter;

/// The properties that determine a subscriber's output. Subscribers with equal views share one encoding.
#[derive(Clone, Copy, PartialEq, Eq)]
struct View {
    format: &'static Format,
    /// Whether the subscriber lacks the API token, which `WRS_AUTH_RESOURCES` may require for some of the channels.
    is_restricted: bool,
    /// The subscriber's connection, if that has published some of the messages and wants no echo.
    excluded: Option<ConnId>,
}

#[derive(Default)]
struct Encoded {
    pieces: Vec<Piece>,
    messages: u64,
    frame_bytes: usize,
}

/// Messages and removals that each subscriber receives in one write, with their cached encodings.
pub(super) struct Delivery<'a> {
    pattern: &'a ChannelName,
    items: &'a [MatchedItem],
    /// The connection on this shard that has published each item.
    publishers: Vec<Option<ConnId>>,
    encoded: Vec<(View, Encoded)>,
}

impl<'a> Delivery<'a> {
    /// `find` returns the connection of a key.
    pub(super) fn new(
        pattern: &'a ChannelName,
        items: &'a [MatchedItem],
        find: impl Fn(Key) -> Option<ConnId>,
    ) -> Self {
        let publisher = |item: &MatchedItem| match item.content {
            MatchedContent::Messages(Some(Publication::Connection(conn)), _) => Some(conn),
            MatchedContent::Messages(Some(Publication::Key(key)), _) => find(key),
            MatchedContent::Messages(None, _) | MatchedContent::Removed(_) => None,
        };
        Delivery { pattern, items, publishers: items.iter().map(publisher).collect(), encoded: Vec::new() }
    }

    pub(super) fn send(&mut self, session: &mut Session, key: Key) {
        let Some(wildcard) = session.wildcard(key) else { return };
        let echo = wildcard.echo;
        let has_uncovered =
            wildcard.is_partly_covered && self.items.iter().any(|item| session.is_uncovered(key, &item.name));
        let is_withheld = |item: &&MatchedItem| {
            matches!(item.content, MatchedContent::Messages(..)) && session.is_uncovered(key, &item.name)
        };
        if has_uncovered && let Some(item) = self.items.iter().find(is_withheld) {
            session.report_withheld(key, &item.name);
        }
        let conn = Some(session.client.conn());
        let view = View {
            format: session.client.format,
            is_restricted: has_custom_rules(session.io) && !session.client.principal.has_api_token(),
            excluded: conn.filter(|_| !echo && self.publishers.contains(&conn)),
        };
        if view.excluded.is_some() || has_uncovered {
            let encoded = self.encode(session.io, view, |name| has_uncovered && session.is_uncovered(key, name));
            return write(session, key, &encoded);
        }
        if self.encoded.iter().all(|(known, _)| *known != view) {
            self.encoded.push((view, self.encode(session.io, view, |_| false)));
        }
        if let Some((_, encoded)) = self.encoded.iter().find(|(known, _)| *known == view) {
            write(session, key, encoded);
        }
    }

    fn encode(&self, io: &Io, view: View, is_uncovered: impl Fn(&ChannelName) -> bool) -> Encoded {
        let (behavior, mut out, mut encoded) = (view.format.behavior, BytesMut::new(), Encoded::default());
        out.reserve(self.items.iter().map(usual_bytes).sum());
        for (MatchedItem { name, content }, publisher) in self.items.iter().zip(&self.publishers) {
            let removed = if let MatchedContent::Removed(id) = content { *id } else { None };
            if publisher.is_some() && *publisher == view.excluded
                || view.is_restricted && is_guarded(io, name, removed)
                || is_uncovered(name)
            {
                continue;
            }
            let MatchedContent::Messages(_, batch) = content else {
                behavior
                    .put_event(&mut out, &Event::Removed { channel: name.as_str(), pattern: self.pattern.as_str() });
                continue;
            };
            encoded.frame_bytes += batch.frames.len();
            for message in batch.messages() {
                encoded.messages += 1;
                behavior.put_matched(&mut out, name, self.pattern, &message);
                if view.format.has_event_ids {
                    encoded.pieces.push(Piece { bytes: out.split().freeze(), cursor: None });
                }
            }
        }
        encoded.pieces.extend((!out.is_empty()).then(|| Piece { bytes: out.freeze(), cursor: None }));
        encoded
    }
}

/// About how many bytes an item with one message is encoded to.
fn usual_bytes(item: &MatchedItem) -> usize {
    const ENVELOPE_BYTES: usize = 192;
    match &item.content {
        MatchedContent::Messages(_, batch) => ENVELOPE_BYTES + batch.frames.len(),
        MatchedContent::Removed(_) => 0,
    }
}

fn write(session: &mut Session, key: Key, encoded: &Encoded) {
    let Some(wildcard) = session.wildcard(key).filter(|_| !encoded.pieces.is_empty()) else { return };
    if !wildcard.accept() {
        return session.io.broker.metrics_mut().increase(Counter::WildcardMessagesDropped, encoded.messages);
    }
    session.io.broker.metrics_mut().messages_out(encoded.messages, encoded.frame_bytes);
    // Only messages have an `id` in an event stream.
    session.write_pieces((encoded.messages > 0).then_some(key), &encoded.pieces);
}
