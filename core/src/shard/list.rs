//! `GET /channels`: a list that goes on as its reader takes it.

use std::collections::BTreeMap;

use bytes::BytesMut;

use super::Shard;
use super::surveys::{Purpose, view};
use crate::action::Actions;
use crate::base::cursor::Cursor;
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::peer::Tally;
use crate::rest;
use crate::transport::session::{Listing, Phase, Session};
use crate::wire::http::{Dated, Terms};

/// A list goes on when less than this is unsent, in bytes.
const LIST_LOW_WATER: usize = 64 << 10;

impl Shard {
    /// Begins a list, which then goes on as its reader takes it.
    pub(super) fn list(
        &mut self,
        now: Time,
        session: &mut Session,
        terms: Terms,
        after: Option<ChannelId>,
        limit: Option<u32>,
        out: &mut Actions,
    ) {
        let terms = if self.is_draining() { terms.closing() } else { terms };
        self.router.metrics.answered(200);
        let mut bytes = BytesMut::new();
        let stream = rest::begin_list(Dated { terms, date: &self.date }, &session.cors, &mut bytes);
        let mut piece = BytesMut::new();
        rest::put_list_begin(&mut piece);
        stream.piece(&mut bytes, &piece);
        session.owes_from(now);
        self.send(session, bytes.freeze(), out);
        let left = limit.map_or(u64::MAX, u64::from);
        let listing = Listing { after, left: if stream.is_silent() { 0 } else { left }, first: true, stream };
        session.phase = Phase::Listing(Box::new(listing), false);
        // The first piece is made in answer to `Flushed`, as all others are.
    }

    /// The reader has taken something: asks for the next piece, or ends the list.
    pub(super) fn list_on(&mut self, now: Time, session: &mut Session, out: &mut Actions) {
        let Phase::Listing(listing, asked) = &mut session.phase else { return };
        if *asked || session.unsent >= LIST_LOW_WATER {
            return;
        }
        let take = listing.left.min(self.config.list_chunk as u64) as usize;
        let channels: Vec<ChannelId> = self.catalogue.range(listing.after).map(|(id, _)| id).take(take).collect();
        if !channels.is_empty() {
            *asked = true;
            let conn = session.conn;
            return self.survey(Purpose::List { conn }, channels, out);
        }
        let stream = listing.stream;
        session.owes_from(now);
        self.send_with(session, out, |bytes| {
            let mut piece = BytesMut::new();
            rest::put_list_end(&mut piece);
            stream.piece(bytes, &piece);
            stream.end(bytes);
        });
        if stream.closes() {
            self.finish(now, session, out);
        } else {
            session.answered(now);
            self.go_on(now, session, out);
        }
    }

    /// A piece of a list is complete.
    pub(super) fn list_piece(
        &mut self,
        now: Time,
        conn: ConnId,
        channels: &[ChannelId],
        (tallies, ends): (&[Tally], &BTreeMap<ChannelId, Cursor>),
        out: &mut Actions,
    ) {
        let Some(mut session) = self.sessions.take(conn) else { return };
        if let Phase::Listing(listing, asked) = &mut session.phase {
            *asked = false;
            let mut piece = BytesMut::new();
            for (id, tally) in channels.iter().zip(tallies) {
                // One that has gone meanwhile is left out.
                if let Some(entry) = self.catalogue.get(*id) {
                    let view = view(now, *id, &entry.channel, (*tally, ends.get(id).copied()));
                    rest::put_list_channel(&mut piece, std::mem::take(&mut listing.first), &view, self.rendering());
                }
            }
            listing.left = listing.left.saturating_sub(channels.len() as u64);
            listing.after = channels.last().copied().or(listing.after);
            let stream = listing.stream;
            if piece.is_empty() {
                self.list_on(now, &mut session, out);
            } else {
                session.owes_from(now);
                self.send_with(&mut session, out, |bytes| stream.piece(bytes, &piece));
            }
        }
        self.put_back(session);
    }
}
