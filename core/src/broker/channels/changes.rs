//! Computes the commands that turn the catalogue of channels into a snapshot's state (`wanted`), and logs and counts applied commands.

use std::sync::Arc;

use crate::auth::tokens::ScopedToken;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::broker::bus::{Bus, Deferred};
use crate::broker::consumers::webhooks::log as webhook_log;
use crate::model::catalogue::{Catalogue, Command, Outcome, Removal};
use crate::model::channel::Channel;
use crate::model::revocations::Revocation;
use crate::telemetry::event::Event;
use crate::telemetry::metrics::{Counter, Gauge};
use crate::webhook::{Hook, HookChange, HookId};

/// The deletion of a channel of the catalogue, unless it is among `wanted`, which is sorted by id.
pub(in crate::broker) fn deletion(wanted: &[(ChannelId, Channel)], id: ChannelId, old: &Channel) -> Option<Command> {
    let new = wanted.binary_search_by_key(&id, |(id, _)| *id).ok().and_then(|at| wanted.get(at));
    let is_gone = new.is_none_or(|(_, new)| !new.is_same_channel(old) && !old.may_become(new));
    is_gone.then_some(Command::Delete { id, why: Removal::Deleted })
}

/// The change that gives the catalogue this channel, unless it has it.
pub(in crate::broker) fn creation_or_update(catalogue: &Catalogue, id: ChannelId, channel: Channel) -> Option<Command> {
    match catalogue.channel(id) {
        Some(old) if *old == channel => None,
        // Deleting it would delete its data and close its clients.
        Some(old) if old.is_same_channel(&channel) => Some(Command::update(id, old, channel)),
        Some(old) if old.may_become(&channel) => Some(Command::convert(id, old, channel)),
        _ => Some(Command::create(id, channel)),
    }
}

/// The changes that turn the catalogue's revocations into `wanted`.
pub(in crate::broker) fn revocation_changes(
    catalogue: &Catalogue,
    wanted: &BoxedMap<Arc<str>, Revocation>,
) -> Vec<Command> {
    let known = catalogue.revocations();
    // A revocation whose times have only become later must not be lifted in between.
    let is_kept = |user: &str, old: Revocation| {
        wanted.get(user).is_some_and(|new| new.not_before >= old.not_before && new.expires >= old.expires)
    };
    let lifted = known.range(None).filter(|(user, revocation)| !is_kept(user, *revocation));
    let mut changes: Vec<_> = lifted.map(|(user, _)| Command::LiftRevocation { user: user.clone() }).collect();
    let added = wanted.iter().filter(|(user, revocation)| known.get(user) != Some(**revocation));
    changes.extend(added.map(|(user, revocation)| Command::RevokeUser {
        user: user.clone(),
        revocation: *revocation,
        at: 0,
    }));
    changes
}

/// The changes that turn the catalogue's webhooks into `wanted`, once their channels exist.
pub(in crate::broker) fn webhook_changes(
    catalogue: &Catalogue,
    wanted: Vec<(ChannelId, HookId, Hook)>,
) -> Vec<Command> {
    let wanted: BoxedMap<_, _> = wanted.into_iter().map(|(channel, id, hook)| ((channel, id), hook)).collect();
    let known = catalogue.hooks();
    let removed = known.all().filter(|(channel, id, hook)| wanted.get(&(*channel, *id)) != Some(hook));
    let mut changes: Vec<_> =
        removed.map(|(channel, id, _)| Command::Hook { channel, id, change: HookChange::Delete }).collect();
    let added = wanted.into_iter().filter(|((channel, id), hook)| known.get(*channel, *id) != Some(hook));
    changes.extend(added.map(|((channel, id), hook)| Command::Hook {
        channel,
        id,
        change: HookChange::Create(Box::new(hook)),
    }));
    changes
}

/// The changes that turn the catalogue's scoped tokens into `wanted`.
pub(in crate::broker) fn token_changes(catalogue: &Catalogue, wanted: Vec<(ChannelId, ScopedToken)>) -> Vec<Command> {
    let wanted: BoxedMap<_, _> = wanted.into_iter().map(|(channel, token)| ((channel, token.id), token)).collect();
    let known = catalogue.scoped_tokens();
    let removed = known.iter().filter(|(channel, token)| wanted.get(&(*channel, token.id)) != Some(token));
    let mut changes: Vec<_> =
        removed.map(|(channel, token)| Command::Revoke { channel, scoped_token: token.id }).collect();
    let added = wanted.into_iter().filter(|((channel, id), token)| known.get(*channel, *id) != Some(token));
    changes.extend(added.map(|((channel, _), token)| Command::Admit { channel, scoped_token: token, at: 0 }));
    changes
}

pub(in crate::broker) fn is_deletion(command: &Command) -> bool {
    matches!(
        command,
        Command::Delete { .. } | Command::Hook { change: HookChange::Delete, .. } | Command::Revoke { .. }
    )
}

/// On shard 0: counts and logs a change. Before a reset, the catalogue had `before` channels.
pub(in crate::broker) fn report(bus: &mut Bus, command: &Command, outcome: Outcome, before: usize) {
    let channels = bus.catalogue.len() as u64;
    bus.metrics().set_gauge(Gauge::Channels, channels);
    let (counter, count, event) = match (command, outcome) {
        (Command::Create { id, channel, .. }, Outcome::Created) => {
            (Counter::ChannelsCreated, 1, Event::ChannelCreated { channel: *id, pattern: channel.pattern })
        }
        (Command::Delete { id, why }, Outcome::Deleted) => {
            let timed_out = *why == Removal::TimedOut;
            let counter = if timed_out { Counter::ChannelsTimedOut } else { Counter::ChannelsDeleted };
            (counter, 1, Event::ChannelDeleted { channel: *id, timed_out })
        }
        (Command::Convert { id, channel, .. } | Command::Replace { id, channel, .. }, Outcome::Noted)
            if channel.is_durable() =>
        {
            (Counter::ChannelsConverted, 1, Event::ChannelConverted { channel: *id })
        }
        (Command::Update { id, .. }, Outcome::Noted) => return bus.report(Event::ChannelUpdated { channel: *id }),
        (Command::Reset, _) => {
            (Counter::ChannelsDeleted, before as u64, Event::AllChannelsDeleted { channels: before as u64 })
        }
        (Command::Hook { channel, id, change }, Outcome::Hooked) => {
            return webhook_log::record_change(bus, *channel, *id, change);
        }
        _ => return,
    };
    bus.metrics().increase(counter, count);
    match counter {
        Counter::ChannelsCreated => bus.report(event),
        // The log shows the clients leaving first.
        _ => bus.defer(Deferred::Report(Box::new(event))),
    }
}
