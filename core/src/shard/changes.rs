//! The catalogue's changes: from whoever wants one, by way of shard 0, to what each shard makes of it, and back to whoever waits.

use std::net::IpAddr;

use ::http::StatusCode;

use super::Shard;
use super::surveys::Shown;
use crate::action::Actions;
use crate::auth::admission::TokenHash;
use crate::auth::tokens::{Pass, PassId};
use crate::base::id::{ChannelId, ConnId, GATE, Life};
use crate::base::time::Time;
use crate::broker::owner::Home;
use crate::hooks::HookId;
use crate::model::catalogue::{Channel, Command, Outcome, Removal};
use crate::peer::{Order, Ticket};
use crate::rest::{Answer, CreateChannel, Problem, RETRY_AFTER};
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Counter, Gauge};
use crate::wire::frame::CloseCode;
use crate::wire::http::Terms;

/// How often an id that is taken is drawn again. With a million channels of the default length an id is taken once in
/// four thousand draws.
const ID_ATTEMPTS: u32 = 16;

/// A change of the catalogue that is under way.
#[derive(Debug)]
pub(super) enum Change {
    /// Somebody creates a channel; its token is told once.
    Create { conn: ConnId, terms: Terms, channel: Channel, id: ChannelId, token: String, attempts: u32 },
    /// Somebody deletes one.
    Delete { conn: ConnId, terms: Terms },
    /// Somebody deletes all.
    Reset { conn: ConnId, terms: Terms },
    /// Somebody gives away a token that only listens or only sends; it is told once.
    Admit { conn: ConnId, terms: Terms, channel: ChannelId, pass: Pass, token: String },
    /// Somebody revokes one.
    Revoke { conn: ConnId, terms: Terms, pass: PassId },
    /// Nobody used it.
    Expire(ChannelId),
    /// Somebody makes, changes or deletes a hook: the number of the request.
    Hook(u64),
    /// A hook is deleted or disabled for what its receiver has answered.
    EndHook(ChannelId, HookId),
}

impl Change {
    /// Who is told what became of it.
    pub(super) fn asker(&self) -> Option<(ConnId, Terms)> {
        match self {
            Change::Create { conn, terms, .. }
            | Change::Delete { conn, terms }
            | Change::Reset { conn, terms }
            | Change::Admit { conn, terms, .. }
            | Change::Revoke { conn, terms, .. } => Some((*conn, *terms)),
            Change::Expire(_) | Change::Hook(_) | Change::EndHook(..) => None,
        }
    }
}

impl Shard {
    /// What cannot be kept is not changed.
    pub(super) fn check_disk(&self) -> Result<(), Problem> {
        match self.disk_trouble {
            Some(trouble) => {
                let detail = format!("This node's disk {trouble}, so nothing was changed. Retry on another node.");
                Err(Problem::unavailable(detail, RETRY_AFTER))
            }
            None => Ok(()),
        }
    }

    pub(super) fn create(
        &mut self,
        conn: ConnId,
        terms: Terms,
        from: IpAddr,
        wanted: &CreateChannel,
        out: &mut Actions,
    ) -> Result<(), Problem> {
        if self.is_draining() {
            return Err(Problem::unavailable("The node is shutting down. Retry on another node.", RETRY_AFTER));
        }
        self.check_disk()?;
        let token = self.random.hex(self.config.token_length);
        let channel = Channel {
            pattern: wanted.pattern,
            client_limit: wanted.client_limit,
            timeout_ms: wanted.timeout_ms,
            token: TokenHash::of(&token),
            history: wanted.history,
        };
        self.propose_channel(conn, terms, channel, token, 1, Some(from), out);
        Ok(())
    }

    #[expect(clippy::too_many_arguments, reason = "what a proposal must remember")]
    fn propose_channel(
        &mut self,
        conn: ConnId,
        terms: Terms,
        channel: Channel,
        token: String,
        attempts: u32,
        from: Option<IpAddr>,
        out: &mut Actions,
    ) {
        let id = ChannelId::from_bits(self.random.bits128(), self.config.id_length);
        let command = Command::Create { id, channel: channel.clone() };
        self.propose(Change::Create { conn, terms, channel, id, token, attempts }, command, from, out);
    }

    /// Proposes a change; shard 0 puts it in order.
    pub(super) fn propose(&mut self, change: Change, command: Command, from: Option<IpAddr>, out: &mut Actions) {
        let ticket = self.tickets.draw();
        self.tickets.changes.insert(ticket, change);
        self.say(GATE, Order::Propose(ticket, command, from), out);
    }

    /// Proposes the deletion of a channel that nobody used.
    pub(super) fn propose_expiry(&mut self, id: ChannelId, out: &mut Actions) {
        self.propose(Change::Expire(id), Command::Delete { id, why: Removal::TimedOut }, None, out);
    }

    /// A change is made, or certainly not, on every shard.
    pub(super) fn settled(&mut self, now: Time, ticket: Ticket, outcome: Outcome, out: &mut Actions) {
        match self.tickets.changes.remove(&ticket) {
            Some(Change::Hook(serial)) => self.hook_settled(now, serial, outcome, out),
            Some(Change::EndHook(channel, id)) => self.hook_ended(now, channel, id, outcome),
            Some(change) => self.answer_change(now, change, outcome, out),
            None => {}
        }
    }

    /// A change has been made on every shard, or certainly not: whoever wanted it is told.
    fn answer_change(&mut self, now: Time, change: Change, outcome: Outcome, out: &mut Actions) {
        let limit = |what: &'static str| Problem::unavailable(what, RETRY_AFTER);
        let (change, outcome) = match (change.asker(), outcome) {
            (Some((conn, terms)), Outcome::NoLeader) => {
                return self.refuse_change(conn, terms, out);
            }
            (Some((conn, terms)), Outcome::Unknown) => {
                let detail =
                    "The cluster did not confirm the change in time. Check whether it was applied before you retry.";
                let problem = Problem::new(StatusCode::GATEWAY_TIMEOUT, detail);
                return self.answer_later(now, conn, terms, Err(problem), out);
            }
            _ => (change, outcome),
        };
        let (conn, terms, answer) = match (change, outcome) {
            (Change::Expire(id), Outcome::NoLeader | Outcome::Unknown) => return self.expire_later(now, id),
            (Change::Expire(_) | Change::Hook(_) | Change::EndHook(..), _) => return,
            (Change::Create { conn, terms, channel, id, token, .. }, Outcome::Created) => {
                let kept: Vec<ChannelId> = channel.history.map(|_| id).into_iter().collect();
                return self.show(now, Shown::Created { conn, terms, id, channel, token }, kept, out);
            }
            (Change::Create { conn, terms, channel, token, attempts, .. }, Outcome::Taken) => {
                if attempts < ID_ATTEMPTS {
                    return self.propose_channel(conn, terms, channel, token, attempts + 1, None, out);
                }
                (conn, terms, Err(limit("Almost all channel ids are in use. Increase WRS_ID_LENGTH.")))
            }
            (Change::Create { conn, terms, .. }, Outcome::TooOften) => {
                let detail = "This address is creating channels too fast (WRS_MAX_CREATE_RATE). Retry later.";
                (conn, terms, Err(Problem::too_many(detail, RETRY_AFTER)))
            }
            (Change::Create { conn, terms, channel, .. }, Outcome::TooNew) => {
                (conn, terms, Err(self.too_new(channel.since(), "this kind of channel")))
            }
            (Change::Admit { conn, terms, .. } | Change::Revoke { conn, terms, .. }, Outcome::TooNew) => {
                (conn, terms, Err(self.too_new(crate::cluster::PASSES_SINCE, "scoped tokens")))
            }
            (Change::Admit { conn, terms, channel, pass, token }, outcome) => {
                (conn, terms, self.token_answer(channel, &pass, &token, outcome))
            }
            (Change::Revoke { conn, terms, pass }, outcome) => (conn, terms, Change::revoked(pass, outcome)),
            (Change::Create { conn, terms, .. }, _) => {
                (conn, terms, Err(limit("Too many channels (WRS_MAX_CHANNELS). Delete unused ones.")))
            }
            (Change::Delete { conn, terms }, Outcome::Deleted) => {
                (conn, terms, Ok(Answer::message("Success: the channel was deleted.")))
            }
            (Change::Delete { conn, terms }, _) => (conn, terms, Err(Problem::no_channel())),
            (Change::Reset { conn, terms }, _) => {
                (conn, terms, Ok(Answer::message("Success: every channel was deleted.")))
            }
        };
        self.answer_later(now, conn, terms, answer, out);
    }

    /// Why something new, which a version of the protocol brought, is not created while a rolling upgrade is under way.
    fn too_new(&self, since: u8, what: &str) -> Problem {
        let older = self.router.members.iter().filter(|(_, member)| member.version < since);
        let older: Vec<String> = older.map(|(node, _)| node.to_string()).collect();
        let who = match &older[..] {
            // This shard has not heard yet of one that is just joining or leaving.
            [] => "A node of the cluster runs an older version and does".to_owned(),
            nodes => format!("Some nodes ({}) run an older version and do", nodes.join(", ")),
        };
        let detail = format!("{who} not support {what}. Retry after all nodes have been upgraded.");
        Problem::unavailable(detail, RETRY_AFTER)
    }

    /// Applies a change to this shard's copy of the catalogue, and to what hangs on it.
    pub(super) fn apply(&mut self, now: Time, command: &Command, out: &mut Actions) -> Outcome {
        let mut removed = Vec::new();
        let before = self.catalogue.len();
        let outcome = self.catalogue.apply(now, command, |id, why| removed.push((id, why)));
        if let (Command::Create { id, .. }, Outcome::Created) = (command, outcome)
            && self.router.is_home(*id)
        {
            self.router.homes.insert(*id, Home::default());
            self.start_countdown(now, *id);
        }
        if let (Command::Hook { channel, id, .. }, Outcome::Hooked) = (command, outcome) {
            self.hook_changed(now, *channel, *id, out);
        }
        if let Command::Node(change) = command {
            let before: Vec<Life> = self.router.members.lives().collect();
            if self.router.members.apply(change) {
                self.lives_changed(now, &before, out);
            }
            self.check_replication(now, out);
        }
        if let (Command::Revoke { channel, pass }, Outcome::Noted) = (command, outcome) {
            self.end_pass(now, *channel, *pass, out);
        }
        for (id, why) in removed {
            let code = match why {
                Removal::Deleted => CloseCode::CHANNEL_DELETED,
                Removal::TimedOut => CloseCode::CHANNEL_TIMED_OUT,
            };
            self.close_channel(now, id, code, out);
        }
        if self.here.0 == 0 {
            self.count_change(command, outcome, before, out);
        }
        outcome
    }

    /// On shard 0: figures and log tell of each change once per node.
    fn count_change(&mut self, command: &Command, outcome: Outcome, before: usize, out: &mut Actions) {
        self.router.metrics.set(Gauge::Channels, self.catalogue.len() as u64);
        match (command, outcome) {
            (Command::Create { id, channel }, Outcome::Created) => {
                self.router.metrics.add(Counter::ChannelsCreated, 1);
                self.report(Event::ChannelCreated { channel: *id, pattern: channel.pattern }, out);
            }
            (Command::Delete { id, why }, Outcome::Deleted) => {
                let timed_out = *why == Removal::TimedOut;
                let counter = if timed_out { Counter::ChannelsTimedOut } else { Counter::ChannelsDeleted };
                self.router.metrics.add(counter, 1);
                self.report(Event::ChannelDeleted { channel: *id, timed_out }, out);
            }
            (Command::Reset, _) => {
                self.router.metrics.add(Counter::ChannelsDeleted, before as u64);
                self.report(Event::AllChannelsDeleted { channels: before as u64 }, out);
            }
            _ => {}
        }
    }
}
