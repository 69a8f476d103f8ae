//! The released [`Catalogue`], [`Channel`] and [`Command`], which know no names, durable channels or revocations.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::carrier::PeerMessage;
use super::order::Order;
use super::webhook::{HookChange, Hooks};
use crate::auth::admission::TokenHash;
use crate::auth::tokens::{ScopedToken, ScopedTokenId, ScopedTokens};
use crate::base::id::{ChannelId, ClientId};
use crate::base::time::Time;
use crate::broker::router::owner;
use crate::broker::router::owner::{Full, OwnerState};
use crate::broker::router::table::{FirstHop, SlotIndex, SubscriptionTable};
pub use crate::model::catalogue::{Outcome, Removal};
pub use crate::model::channel::Retention;
use crate::model::members::NodeChange;
use crate::model::pattern::Routing;
use crate::model::{catalogue, channel};
use crate::peer_message::{self, Message};
use crate::webhook::HookId;

/// The settings with which a channel was created.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Channel {
    pub pattern: Routing,
    pub client_limit: Option<u64>,
    pub timeout_ms: Option<u64>,
    pub token: TokenHash,
    pub history: Option<Retention>,
}

impl Channel {
    /// Returns `None` if the channel has a name or a setting that this type lacks.
    pub(crate) fn of(channel: &channel::Channel) -> Option<Self> {
        let channel::Properties { pattern, client_limit, timeout_ms, token, history, .. } = **channel;
        channel.is_basic().then_some(Channel { pattern: pattern.routing(), client_limit, timeout_ms, token, history })
    }

    pub(super) fn to_internal(&self) -> channel::Channel {
        let Channel { pattern, client_limit, timeout_ms, token, history } = *self;
        channel::Properties { client_limit, timeout_ms, token, history, ..channel::Properties::new(pattern.pattern()) }
            .into()
    }

    /// Returns the lowest cluster protocol version that can represent this channel.
    pub fn since(&self) -> u8 {
        self.to_internal().since()
    }
}

/// A change that is proposed, committed and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Command {
    Create { id: ChannelId, channel: Channel },
    Delete { id: ChannelId, why: Removal },
    Reset,
    Hook { channel: ChannelId, id: HookId, change: HookChange },
    Admit { channel: ChannelId, pass: ScopedToken, at: u64 },
    Revoke { channel: ChannelId, pass: ScopedTokenId },
    Node(NodeChange),
}

impl Command {
    /// Returns `None` if this type cannot represent the command.
    pub(super) fn of(command: &catalogue::Command) -> Option<Self> {
        use catalogue::Command as Internal;
        Some(match *command {
            Internal::Create { id, ref channel, .. } => Command::Create { id, channel: Channel::of(channel)? },
            Internal::Delete { id, why } => Command::Delete { id, why },
            Internal::Reset => Command::Reset,
            Internal::Hook { channel, id, ref change } => {
                Command::Hook { channel, id, change: HookChange::of(change)? }
            }
            Internal::Admit { channel, scoped_token: token, at } => Command::Admit { channel, pass: token, at },
            Internal::Revoke { channel, scoped_token: token } => Command::Revoke { channel, pass: token },
            Internal::Node(ref change) => Command::Node(change.clone()),
            _ => return None,
        })
    }

    pub(super) fn to_internal(&self) -> catalogue::Command {
        use catalogue::Command as Internal;
        match *self {
            Command::Create { id, ref channel } => Internal::create(id, channel.to_internal()),
            Command::Delete { id, why } => Internal::Delete { id, why },
            Command::Reset => Internal::Reset,
            Command::Hook { channel, id, ref change } => Internal::Hook { channel, id, change: change.to_internal() },
            Command::Admit { channel, pass: token, at } => Internal::Admit { channel, scoped_token: token, at },
            Command::Revoke { channel, pass: token } => Internal::Revoke { channel, scoped_token: token },
            Command::Node(ref change) => Internal::Node(change.clone()),
        }
    }
}

/// The commands that a message from shard 0 reports as applied, with their numbers in the log, as far as [`Command`] can
/// represent them. The differences to a snapshot have the number 0.
pub fn applied_commands(message: &PeerMessage) -> Vec<(u64, Command)> {
    match (message, message.carried()) {
        (_, Some(Message::Command(peer_message::NodeCommand::Catalogue(_, update)))) => {
            update.changes.iter().filter_map(|applied| Some((applied.number, Command::of(&applied.command)?))).collect()
        }
        (PeerMessage::Order(Order::Apply(number, command)), _) => vec![(*number, command.clone())],
        _ => Vec::new(),
    }
}

/// A channel in the catalogue.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Entry {
    pub channel: Channel,
    pub since: Time,
}

/// All channels, by id.
#[derive(Clone, Debug, Default)]
pub struct Catalogue {
    pub(super) internal: catalogue::Catalogue,
    /// Copies of the internal records, because the methods return references.
    entries: BTreeMap<ChannelId, Entry>,
    hooks: Hooks,
}

#[allow(missing_docs)]
impl Catalogue {
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a command and calls `removed` for each channel that it deletes.
    pub fn apply(&mut self, now: Time, command: &Command, mut removed: impl FnMut(ChannelId, Removal)) -> Outcome {
        let (outcome, _) = self.internal.apply(now, 0, &command.to_internal());
        match (command, outcome) {
            (Command::Create { id, channel }, Outcome::Created) => {
                self.entries.insert(*id, Entry { channel: channel.clone(), since: now });
            }
            (Command::Delete { id, why }, Outcome::Deleted) => {
                self.entries.remove(id);
                self.hooks.copy_channel(*id, self.internal.hooks());
                removed(*id, *why);
            }
            (Command::Reset, _) => {
                self.hooks = Hooks::default();
                for id in std::mem::take(&mut self.entries).into_keys() {
                    removed(id, Removal::Deleted);
                }
            }
            (Command::Hook { channel, .. }, _) => self.hooks.copy_channel(*channel, self.internal.hooks()),
            _ => {}
        }
        outcome
    }

    pub fn get(&self, id: ChannelId) -> Option<&Entry> {
        self.entries.get(&id)
    }

    pub fn range(&self, after: Option<ChannelId>) -> impl Iterator<Item = (ChannelId, &Entry)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.entries.range((from, Bound::Unbounded)).map(|(id, entry)| (*id, entry))
    }

    pub fn passes(&self) -> &ScopedTokens {
        self.internal.passes()
    }

    pub fn hooks(&self) -> &Hooks {
        &self.hooks
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// Returns whether a subscription needs the owner's approval.
pub fn is_asked_for_seats(channel: &Channel, pull: bool) -> bool {
    owner::needs_approval(&channel.to_internal(), pull)
}

impl OwnerState {
    /// Admits a client and, if it pulls, returns its position in the queue. Fails at the client limit.
    pub fn seat(&mut self, channel: &Channel, client: ClientId, pull: bool) -> Result<Option<u64>, Full> {
        self.admit(&channel.to_internal(), client, pull)
    }
}

impl FirstHop {
    /// Returns the routing of a channel.
    pub fn of(channel: &Channel) -> Self {
        FirstHop::for_channel(&channel.to_internal())
    }
}

impl SubscriptionTable {
    /// Returns a channel's slot, allocating one if necessary.
    pub fn place(&mut self, id: ChannelId, channel: &Channel, since: Time) -> SlotIndex {
        self.find_or_insert(id, &channel.to_internal(), since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::webhook::Hook;

    #[test]
    fn the_copies_follow_the_internal_catalogue_and_removals_are_reported_once() {
        let id = |bits| ChannelId::from_bits(bits, 4);
        let channel = Channel::of(&channel::Channel::new(Routing::Echo.pattern())).unwrap();
        let hook = Hook::of(&crate::webhook::Hook::for_tests()).unwrap();
        let (mut catalogue, mut removed) = (Catalogue::new(), Vec::new());
        let mut apply = |catalogue: &mut Catalogue, command| {
            catalogue.apply(Time::ZERO, &command, |id, why| removed.push((id, why)))
        };
        for bits in [3, 1, 2] {
            apply(&mut catalogue, Command::Create { id: id(bits), channel: channel.clone() });
            let change = HookChange::Create(Box::new(hook.clone()));
            apply(&mut catalogue, Command::Hook { channel: id(bits), id: HookId(7), change });
        }
        assert!(catalogue.range(Some(id(1))).map(|(id, _)| id).eq([id(2), id(3)]));
        assert_eq!(catalogue.hooks().get(id(2), HookId(7)), Some(&hook));
        let delete = Command::Delete { id: id(2), why: Removal::TimedOut };
        assert_eq!(apply(&mut catalogue, delete.clone()), Outcome::Deleted);
        assert_eq!(apply(&mut catalogue, delete), Outcome::Absent);
        assert_eq!((catalogue.len(), catalogue.hooks().len()), (2, 2));
        assert_eq!(apply(&mut catalogue, Command::Reset), Outcome::Emptied);
        assert!(catalogue.is_empty() && catalogue.hooks().is_empty());
        assert_eq!(removed, [(id(2), Removal::TimedOut), (id(1), Removal::Deleted), (id(3), Removal::Deleted)]);
    }
}
