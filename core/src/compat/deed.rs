//! The released output of the control plane, which is a subset of [`Directive`].

use bytes::Bytes;

use super::catalogue::{Catalogue, Channel, Command, Outcome};
use super::event::Event;
use super::webhook::Hook;
use crate::auth::tokens::ScopedToken;
use crate::base::id::{ChannelId, DialId, NodeSession, ShardId};
use crate::base::time::Time;
use crate::control_plane::{self, Cluster, Directive};
use crate::effect::Store;
use crate::link::Introduction;
use crate::model::operator::{DiskTrouble, Done, Refused};
use crate::peer_message::Ticket;
use crate::settings::NodeAddress;
use crate::telemetry::event::LogEvent;
use crate::webhook::HookId;

/// A command from the control plane.
#[derive(Debug)]
#[allow(missing_docs)]
pub enum Deed {
    Apply { number: u64, command: Command, own: Option<(ShardId, Ticket)> },
    Restore(Box<State>),
    Settle { shard: ShardId, ticket: Ticket, outcome: Outcome },
    Post { life: NodeSession, bytes: Bytes },
    Expect(Vec<(NodeSession, NodeAddress)>),
    HangUp(NodeSession),
    Meet { dial: DialId, address: NodeAddress },
    Resolve(String),
    Probe,
    Lease(Time),
    Out,
    Life(NodeSession),
    Introduce(Introduction),
    Answer { ticket: Ticket, answer: Result<Done, Refused> },
    Slice,
    Store(Store),
    Disk(Option<DiskTrouble>),
    Fail(String),
    Report(Event),
    Left,
}

/// The complete replicated state as of one change.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct State {
    pub number: u64,
    pub channels: Vec<(ChannelId, Channel)>,
    pub hooks: Vec<(ChannelId, HookId, Hook)>,
    pub passes: Vec<(ChannelId, ScopedToken)>,
    pub left: bool,
}

impl State {
    fn of(state: control_plane::State) -> Option<Self> {
        let control_plane::State {
            number,
            channels,
            hooks,
            scoped_tokens: passes,
            revocations,
            storage,
            members: _,
            left,
        } = state;
        let channels =
            channels.iter().map(|(id, channel)| Some((*id, Channel::of(channel)?))).collect::<Option<_>>()?;
        let hooks =
            hooks.iter().map(|(channel, id, hook)| Some((*channel, *id, Hook::of(hook)?))).collect::<Option<_>>()?;
        (revocations.is_empty() && !storage.is_in_use()).then_some(State { number, channels, hooks, passes, left })
    }
}

impl Cluster {
    /// Proposes a change on behalf of a shard. Exactly one [`Deed::Settle`] reports the outcome.
    pub fn propose(&mut self, now: Time, from: ShardId, ticket: Ticket, command: Command) {
        self.submit(now, from, ticket, command.to_internal());
    }

    /// Completes a [`Deed::Slice`]: writes the next slice of the snapshot from the current catalogue.
    pub fn slice(&mut self, catalogue: &Catalogue) {
        self.write_slice(&catalogue.internal);
    }

    fn fail_as_unsupported(&mut self) {
        self.fail("the log contains channel names or revocations, which need a whole shard".to_owned());
    }

    /// Returns the next command to execute, or `None` if the queue is empty.
    ///
    /// A [`Deed`] cannot represent channel names and revocations, so a log that contains them causes a [`Deed::Fail`].
    /// A [`Shard`](crate::shard::Shard) supports them.
    pub fn next_deed(&mut self) -> Option<Deed> {
        loop {
            return Some(match self.next_directive()? {
                Directive::Apply { number, command, own } => match Command::of(&command) {
                    Some(command) => Deed::Apply { number, command, own },
                    None => {
                        self.fail_as_unsupported();
                        continue;
                    }
                },
                Directive::Settle { shard, ticket, outcome } => Deed::Settle { shard, ticket, outcome },
                Directive::Post { session: node_session, bytes } => Deed::Post { life: node_session, bytes },
                Directive::Expect(peers) => Deed::Expect(peers),
                Directive::HangUp(node_session) => Deed::HangUp(node_session),
                Directive::Meet { dial, address } => Deed::Meet { dial, address },
                Directive::Resolve(host) => Deed::Resolve(host),
                Directive::Probe => Deed::Probe,
                Directive::Lease(until) => Deed::Lease(until),
                Directive::Out => Deed::Out,
                Directive::NodeSession(node_session) => Deed::Life(node_session),
                Directive::Introduce(introduction) => Deed::Introduce(introduction),
                Directive::Response { ticket, result: response } => Deed::Answer { ticket, answer: response },
                Directive::Slice => Deed::Slice,
                Directive::Store(store) => Deed::Store(store),
                Directive::Disk(trouble) => Deed::Disk(trouble),
                Directive::Fail(why) => Deed::Fail(why),
                Directive::Left => Deed::Left,
                Directive::Restore(state) => match State::of(*state) {
                    Some(state) => Deed::Restore(Box::new(state)),
                    None => {
                        self.fail_as_unsupported();
                        continue;
                    }
                },
                Directive::Log(event) => match Event::from_internal(LogEvent(event)) {
                    Ok(event) => Deed::Report(event),
                    Err(_) => continue,
                },
                Directive::Confirmed(_) | Directive::Undecodable(_) => continue,
            });
        }
    }
}
