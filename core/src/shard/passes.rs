//! Which token allows what on a channel, and who is there by a token that may end before the channel does.
//!
//! The channel's own token allows everything. Beside it a channel may have tokens that only listen or only send ([`Pass`]). Who only
//! listens is a client like any other, whose messages are refused. Who only sends is a guest, as requests over HTTP are: it has no seat,
//! gets nothing that is for others, and is found by the replies to its own requests. The rule guarded: once a token is revoked or
//! over, nobody is there by it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;

use super::changes::Change;
use super::{Shard, Wake};
use crate::action::{Action, Actions};
use crate::auth::admission::{Credentials, TokenHash};
use crate::auth::tokens::{May, PASSES_MAX, Pass, PassId};
use crate::base::id::{ChannelId, ConnId};
use crate::base::time::Time;
use crate::broker::encoding::{Form, Place};
use crate::broker::router::Sender;
use crate::broker::table::SlotIndex;
use crate::model::catalogue::{Command, Outcome};
use crate::rest::{Answer, CreatePass, Problem, RETRY_AFTER};
use crate::wire::frame::CloseCode;
use crate::wire::http::{RequestHead, Terms};

/// What somebody may do on a channel.
#[derive(Clone, Copy, Debug)]
pub(super) struct Access {
    pub(super) may: May,
    /// By which token, if it is not the channel's own.
    pub(super) pass: Option<PassId>,
}

impl Access {
    /// What somebody may do whom no token keeps to anything.
    pub(super) const ALL: Access = Access { may: May::ALL, pass: None };
}

/// Connections that are there by one token.
#[derive(Debug, Default)]
struct Held {
    conns: BTreeSet<ConnId>,
    /// When the token ends.
    timer: Option<Time>,
}

/// Who is there by tokens that may end before their channels do.
#[derive(Debug, Default)]
pub(super) struct Holders {
    passes: BTreeMap<(ChannelId, PassId), Held>,
    by_conn: BTreeMap<ConnId, (ChannelId, PassId)>,
    /// Clients that only send, by serial number.
    senders: BTreeMap<u64, ConnId>,
}

impl Holders {
    /// The connection of a client that only sends.
    pub(super) fn sender(&self, serial: u64) -> Option<ConnId> {
        self.senders.get(&serial).copied()
    }
}

impl Shard {
    // Which token allows what.

    /// What the tokens of a request allow. Of several that are right, one that allows all that is `wanted` is taken first.
    fn access(&self, id: ChannelId, head: &RequestHead, wanted: May) -> Result<Access, Problem> {
        let entry = self.channel(id)?;
        let credentials = Credentials::of(head.target.query(), &head.headers);
        if credentials.open_channel(&entry.channel.token) {
            return Ok(Access { may: May::ALL, pass: None });
        }
        let millis = self.router.scribe.millis();
        let mut passes = self.catalogue.passes().of(id).filter(|pass| !pass.is_over(millis)).peekable();
        let given: Vec<TokenHash> = passes.peek().map(|_| credentials.channel_hashes().collect()).unwrap_or_default();
        let mut found: Option<&Pass> = None;
        for pass in passes {
            let is_given = given.iter().fold(false, |is_given, hash| is_given | (*hash == pass.token));
            if is_given && found.is_none_or(|found| !found.may.includes(wanted)) {
                found = Some(pass);
            }
        }
        found.map(|pass| Access { may: pass.may, pass: Some(pass.id) }).ok_or_else(|| {
            Problem::unauthorized(match credentials.offer_channel() {
                true => "The token is not valid for this channel. It may have expired or been revoked.",
                false => "A channel token is required. Pass it as \"Authorization: Bearer TOKEN\" or as ?token=TOKEN.",
            })
        })
    }

    /// Checks that a request has the channel's own token.
    pub(super) fn open_channel(&self, id: ChannelId, head: &RequestHead) -> Result<(), Problem> {
        match self.access(id, head, May::ALL)?.pass {
            None => Ok(()),
            Some(_) => Err(Problem::forbidden("This operation requires the channel's own token, not a scoped token.")),
        }
    }

    /// Checks that a request may connect, to do whatever its token allows.
    pub(super) fn may_connect(&self, id: ChannelId, head: &RequestHead) -> Result<Access, Problem> {
        self.access(id, head, May::ALL)
    }

    /// Checks that a request may send messages.
    pub(super) fn may_send(&self, id: ChannelId, head: &RequestHead) -> Result<Access, Problem> {
        let access = self.access(id, head, May { receive: false, send: true })?;
        let refusal = || {
            Problem::forbidden("This token cannot publish. Use a token with the \"send\" permission.")
                .coded("may-not-send")
        };
        if access.may.send { Ok(access) } else { Err(refusal()) }
    }

    /// Checks that a request may have the messages of others.
    pub(super) fn may_receive(&self, id: ChannelId, head: &RequestHead) -> Result<Access, Problem> {
        let access = self.access(id, head, May { receive: true, send: false })?;
        let refusal = || {
            Problem::forbidden("This token cannot receive messages. Use a token with the \"receive\" permission.")
                .coded("may-not-receive")
        };
        if access.may.receive { Ok(access) } else { Err(refusal()) }
    }

    /// Checks that a request comes from whoever gives the channel's tokens away: it has the channel's own, or the API's.
    fn may_give_tokens(&self, id: ChannelId, head: &RequestHead, body: &[u8]) -> Result<(), Problem> {
        self.channel(id)?;
        let mut credentials = Credentials::of(head.target.query(), &head.headers);
        credentials.add_body(body);
        match &self.config.auth {
            Some(auth) if credentials.open_api(&auth.token) => Ok(()),
            _ => self.open_channel(id, head),
        }
    }

    // Tokens come and go.

    /// `POST /channels/{id}/tokens`.
    pub(super) fn create_token(
        &mut self,
        (conn, terms): (ConnId, Terms),
        id: ChannelId,
        (head, body): (&RequestHead, &[u8]),
        out: &mut Actions,
    ) -> Result<(), Problem> {
        self.may_give_tokens(id, head, body)?;
        let CreatePass { may, ttl_ms } = CreatePass::read(&head.headers, body)?;
        self.check_disk()?;
        let at = self.router.scribe.millis();
        if ttl_ms.is_some() && at == 0 {
            let detail = "This node has no wall-clock time, so it cannot create tokens that expire. Omit \"ttl\".";
            return Err(Problem::unavailable(detail, RETRY_AFTER));
        }
        let token = self.random.hex(self.config.token_length);
        let until = ttl_ms.map(|ttl| at.saturating_add(ttl));
        let pass = Pass { id: PassId(self.random.bits()), token: TokenHash::of(&token), may, until };
        let change = Change::Admit { conn, terms, channel: id, pass, token };
        self.propose(change, Command::Admit { channel: id, pass, at }, None, out);
        Ok(())
    }

    /// `GET /channels/{id}/tokens`.
    pub(super) fn list_tokens(&self, id: ChannelId, head: &RequestHead, body: &[u8]) -> Result<Answer, Problem> {
        self.may_give_tokens(id, head, body)?;
        Ok(Answer::passes(self.catalogue.passes().of(id), self.router.scribe.millis()))
    }

    /// `DELETE /channels/{id}/tokens/{token}`.
    pub(super) fn revoke_token(
        &mut self,
        (conn, terms): (ConnId, Terms),
        (id, pass): (ChannelId, PassId),
        (head, body): (&RequestHead, &[u8]),
        out: &mut Actions,
    ) -> Result<(), Problem> {
        self.may_give_tokens(id, head, body)?;
        self.catalogue.passes().get(id, pass).ok_or_else(|| Problem::no_pass(pass))?;
        self.check_disk()?;
        self.propose(Change::Revoke { conn, terms, pass }, Command::Revoke { channel: id, pass }, None, out);
        Ok(())
    }

    /// What whoever wanted a token is told.
    pub(super) fn token_answer(
        &self,
        channel: ChannelId,
        pass: &Pass,
        token: &str,
        outcome: Outcome,
    ) -> Result<Answer, Problem> {
        match outcome {
            Outcome::Noted => {
                let location = format!("/channels/{}/tokens/{}", channel.display(self.config.id_length), pass.id);
                Ok(Answer::pass_created(pass, token, location, self.router.scribe.millis()))
            }
            Outcome::Absent => Err(Problem::no_channel()),
            _ => {
                let most = format!("The limit for scoped tokens is reached: {PASSES_MAX} per channel");
                let all = "WRS_MAX_CHANNELS in total";
                Err(Problem::unavailable(format!("{most}, and {all}. Revoke unused tokens."), RETRY_AFTER))
            }
        }
    }

    // Who is there by them.

    /// Notes that a connection is there by a token. If that has ended meanwhile, the connection is dealt with in a moment.
    pub(super) fn hold_by(&mut self, now: Time, conn: ConnId, channel: ChannelId, pass: PassId) {
        self.holders.by_conn.insert(conn, (channel, pass));
        self.holders.passes.entry((channel, pass)).or_default().conns.insert(conn);
        self.await_end_of(now, channel, pass);
    }

    /// Sets the clock for the end of a token that somebody is there by.
    fn await_end_of(&mut self, now: Time, channel: ChannelId, pass: PassId) {
        let millis = self.router.scribe.millis();
        let ends = match self.catalogue.passes().get(channel, pass) {
            Some(pass) => pass.until.map(|until| now + Duration::from_millis(until.saturating_sub(millis))),
            None => Some(now),
        };
        if let Some(held) = self.holders.passes.get_mut(&(channel, pass)) {
            self.timers.set(&mut held.timer, Wake::Pass(channel, pass), ends);
        }
    }

    /// A token may be over. If the time of day has been set back since, it is not.
    pub(super) fn pass_is_due(&mut self, now: Time, channel: ChannelId, pass: PassId, out: &mut Actions) {
        if let Some(held) = self.holders.passes.get_mut(&(channel, pass)) {
            held.timer = None;
        }
        let millis = self.router.scribe.millis();
        match self.catalogue.passes().get(channel, pass) {
            Some(known) if !known.is_over(millis) => self.await_end_of(now, channel, pass),
            _ => self.end_pass(now, channel, pass, out),
        }
    }

    /// Whoever is there by a token has to go.
    pub(super) fn end_pass(&mut self, now: Time, channel: ChannelId, pass: PassId, out: &mut Actions) {
        let conns = self.holders.passes.get(&(channel, pass)).map(|held| held.conns.clone()).unwrap_or_default();
        for conn in conns {
            if self.errands.has(conn) {
                self.answer_errand_of(now, conn, Problem::token_ended(), out);
            } else {
                self.close_by(now, conn, CloseCode::TOKEN_OVER, "token revoked or expired", out);
            }
        }
    }

    pub(super) fn close_by(&mut self, now: Time, conn: ConnId, code: CloseCode, reason: &str, out: &mut Actions) {
        if let Some(mut session) = self.sessions.take(conn) {
            self.close_client(now, &mut session, code, reason, out);
            self.put_back(session);
        }
    }

    /// A connection is no longer there by a token.
    pub(super) fn release_holder(&mut self, conn: ConnId) {
        if self.holders.by_conn.is_empty() {
            return;
        }
        let Some(key) = self.holders.by_conn.remove(&conn) else { return };
        let Some(held) = self.holders.passes.get_mut(&key) else { return };
        held.conns.remove(&conn);
        if held.conns.is_empty() {
            self.timers.set(&mut held.timer, Wake::Pass(key.0, key.1), None);
            self.holders.passes.remove(&key);
        }
    }

    // Who only sends.

    /// A client that only sends is let in: it gives the place back that was kept for a receiver, and is a guest from now on.
    pub(super) fn stand_aside(
        &mut self,
        channel: ChannelId,
        slot: SlotIndex,
        serial: u64,
        conn: ConnId,
        out: &mut Actions,
    ) {
        if self.router.roster.refuse(slot) {
            self.withdraw(channel, out);
        }
        self.router.admit(slot, serial);
        self.holders.senders.insert(serial, conn);
    }

    /// A client has gone, which may have been a guest.
    pub(super) fn forget_holder(&mut self, sender: &Sender) {
        self.release_holder(sender.conn);
        if !self.holders.senders.is_empty() && self.holders.senders.remove(&sender.client.serial).is_some() {
            self.router.dismiss(sender.channel, sender.client.serial);
        }
    }

    /// A channel has gone: those who only sent are no receivers, and are closed here.
    pub(super) fn close_senders(
        &mut self,
        now: Time,
        channel: ChannelId,
        code: CloseCode,
        why: &str,
        out: &mut Actions,
    ) {
        if self.holders.senders.is_empty() {
            return;
        }
        let all = (channel, PassId(0))..=(channel, PassId(u64::MAX));
        let conns: Vec<ConnId> = self.holders.passes.range(all).flat_map(|(_, held)| held.conns.clone()).collect();
        for conn in conns {
            self.close_by(now, conn, code, why, out);
        }
    }

    /// Sends a guest on a WebSocket what is for it alone.
    pub(super) fn give_guest(&mut self, conn: ConnId, frames: &Bytes, out: &mut Actions) {
        let form = self.sessions.get(conn).and_then(|session| session.client()).map(|client| client.sender.form);
        let mut bytes = frames.clone();
        self.router.scribe.write(&mut bytes, form.unwrap_or(Form::Frames), Place::Passing);
        out.push(Action::Send { conn, bytes });
    }
}

impl Change {
    /// What whoever revoked a token is told.
    pub(super) fn revoked(pass: PassId, outcome: Outcome) -> Result<Answer, Problem> {
        match outcome {
            Outcome::Noted => Ok(Answer::message("Success: the token was revoked.")),
            Outcome::Absent => Err(Problem::no_pass(pass)),
            _ => Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "The token could not be revoked. Retry later.")),
        }
    }
}
