//! How the shards of a node share one catalogue.
//!
//! Only shard 0 changes it. After a run of consecutive changes it sends its siblings an [`Update`] with the new version, which shares
//! all unchanged memory with the old one. Each sibling replaces its catalogue, and then adjusts its own state to each change.
//!
//! A run is not split, because every version that waits in a queue holds copies of the tree nodes that have changed since. It is
//! as long as what shard 0 applies in one call: the committed entries that Raft hands over at once, or one part of a snapshot.

use crate::base::attachment::Attachment;
use crate::base::id::ChannelId;
use crate::base::shared_map::SharedMap;
use crate::base::time::Time;
use crate::model::catalogue::{AppCommand, Catalogue, Command, DeletedChannels, Outcome};
use crate::model::members::Members;
use crate::model::name::ChannelName;
use crate::peer::Order;

/// A committed change of the catalogue.
#[derive(Debug)]
pub(crate) enum Change {
    Released(Command),
    App(AppCommand),
}

/// What a change has taken out of the catalogue, as far as the shards still need it.
#[derive(Debug)]
pub(super) enum Removed {
    Nothing,
    Name(ChannelName),
    All(Box<DeletedChannels>),
}

/// A change that shard 0 has made.
#[derive(Debug)]
pub(super) struct Applied {
    /// The change's number in the log. A difference to a snapshot has the snapshot's number, or 0 if it is a released command.
    pub(super) number: u64,
    pub(super) change: Change,
    pub(super) outcome: Outcome,
    pub(super) removed: Removed,
}

impl Applied {
    /// Applies a change to the catalogue.
    pub(super) fn new(catalogue: &mut Catalogue, now: Time, number: u64, change: Change) -> Self {
        let (outcome, removed) = match &change {
            Change::Released(Command::Reset) => (Outcome::Emptied, Removed::All(Box::new(catalogue.take_channels()))),
            Change::Released(command @ Command::Delete { id, .. }) => {
                let removed = catalogue.name_of(*id).cloned().map_or(Removed::Nothing, Removed::Name);
                (catalogue.apply(now, command, |_, _| {}), removed)
            }
            Change::Released(command) => (catalogue.apply(now, command, |_, _| {}), Removed::Nothing),
            Change::App(command) => (catalogue.apply_app(now, number, command), Removed::Nothing),
        };
        Applied { number, change, outcome, removed }
    }
}

/// On shard 0: the changes that the siblings do not know yet.
#[derive(Debug, Default)]
pub(super) struct Unshared {
    changes: Vec<Applied>,
    has_revocation: bool,
}

impl Unshared {
    /// Whether the siblings must see the current version before this change. They would not close the connections of a user whose
    /// revocation is already lifted.
    pub(super) fn must_precede(&self, change: &Change) -> bool {
        self.has_revocation && matches!(change, Change::App(AppCommand::LiftRevocation { .. }))
    }

    pub(super) fn push(&mut self, applied: Applied) {
        self.has_revocation |= matches!(applied.change, Change::App(AppCommand::RevokeUser { .. }));
        self.changes.push(applied);
    }

    pub(super) fn take(&mut self) -> Vec<Applied> {
        std::mem::take(self).changes
    }
}

/// A version of the catalogue, and the changes since the previous one.
#[derive(Debug)]
pub(super) struct Update {
    pub(super) catalogue: Catalogue,
    /// The router's index of durable channels, unless it still has deleted ones.
    pub(super) durable: Option<SharedMap<ChannelId, u64>>,
    pub(super) changes: Vec<Applied>,
}

impl Update {
    /// Returns a function that makes the message for each sibling. They acknowledge it with `number`.
    pub(super) fn into_orders(self, number: u64) -> impl Fn() -> Order {
        let attachment = Attachment::new(self);
        move || Order::Members(number, Box::new(Members::carrying(attachment.clone())))
    }

    /// Returns the update in the table of an [`Order::Members`], if it carries one.
    pub(super) fn carried_by(members: &Members) -> Option<&Update> {
        members.attachment().get()
    }
}

/// The released commands that a message reports as applied, with their numbers.
pub(crate) fn commands_in(order: &Order) -> Vec<(u64, &Command)> {
    match order {
        Order::Apply(number, command) => vec![(*number, command)],
        Order::Members(_, members) => {
            let changes = Update::carried_by(members).into_iter().flat_map(|update| &update.changes);
            let commands = changes.filter_map(|applied| match &applied.change {
                Change::Released(command) => Some((applied.number, command)),
                Change::App(_) => None,
            });
            commands.collect()
        }
        _ => Vec::new(),
    }
}
