//! End-to-end probes of a healed cluster: every pattern across all nodes, round-robin order, client limits, deletion and expiry.

use std::collections::BTreeMap;

use wrs_core::unstable::pattern::Pattern;

use super::model::{EndReason, PATTERNS, RequestKind};
use super::world::World;
use crate::patterns::{Expected, Fallback, expected_outcome, guarantee};
use crate::sim::{MILLI, SECOND};

/// How often a client with a full socket retries a send.
const SEND_ATTEMPTS_MAX: usize = 200;

/// Probes the surviving channels, and then new ones. A short run skips some probes.
pub fn run_all(world: &mut World) {
    let old: Vec<usize> = (0..world.state.model.channels.len()).collect();
    for channel_index in old {
        if world.has_violation() {
            return;
        }
        // Permitted by docs/expiry.md#when-channels-expire: the others can expire during a probe. `record_expiry` checks when
        // they do.
        if world.state.model.certainly_exists(channel_index) {
            check_no_recipient(world, channel_index);
            check_existing_channel(world, channel_index);
        }
    }
    let short = world.state.plan.short;
    for pattern in PATTERNS {
        if world.has_violation() {
            return;
        }
        if !short || world.state.random.below(3) == 0 {
            check_new_channel(world, pattern);
        }
    }
    if !world.has_violation() && (!short || world.state.random.below(4) == 0) {
        check_expiry(world);
    }
}

/// Picks a random running node.
fn random_node(world: &mut World) -> usize {
    let up = world.state.running_slots();
    world.state.random.pick(&up).copied().unwrap_or(0)
}

/// Joins a channel and waits for the response. Returns the client if it was admitted.
fn subscribe(world: &mut World, slot: usize, channel_index: usize, pull: bool) -> Option<usize> {
    let client_index = world.join(slot, channel_index, pull, true, true)?;
    await_admission(world, client_index).then_some(client_index)
}

/// Waits for the response to a join, and returns whether the client was admitted. Invariant: a refusal has a valid cause.
pub(super) fn await_admission(world: &mut World, client_index: usize) -> bool {
    world.run_until(30 * SECOND, |world| world.state.model.clients[client_index].response.is_some());
    let client = &world.state.model.clients[client_index];
    match client.response.as_ref().map(|response| response.status) {
        Some(101) => true,
        Some(429) => false,
        // Permitted by docs/limits.md#configurable-limits: 503 at `max-clients`.
        Some(503) if world.state.model.strict.is_some() => false,
        // Permitted by docs/expiry.md#when-channels-expire: the channel has just expired.
        Some(404)
            if client
                .channel
                .is_some_and(|channel_index| world.state.model.channels[channel_index].expired_at.is_some()) =>
        {
            false
        }
        other => {
            let description = format!(
                "a probe must be admitted to channel {:?} on node {}, but got {other:?}",
                client.channel, client.slot
            );
            world.state.model.record_violation(description);
            false
        }
    }
}

fn leave(world: &mut World, client_index: usize) {
    if world.state.model.clients[client_index].is_connected() {
        world.state.send_close(client_index);
    }
}

/// Invariant: a channel that has survived the faults still enforces its client limit exactly, and distributes round-robin.
pub(super) fn check_existing_channel(world: &mut World, channel_index: usize) {
    let slot = random_node(world);
    let subscribers = world.state.model.subscriber_count(channel_index);
    let limit = world.state.model.channels[channel_index].limit;
    let is_full = limit.is_some_and(|limit| subscribers as u64 >= limit);
    let is_node_full = world.state.model.is_full();
    let admitted = subscribe(world, slot, channel_index, false);
    if world.has_violation() || world.state.model.channels[channel_index].expired_at.is_some() {
        return;
    }
    match admitted {
        Some(client_index) if is_full && world.state.model.subscriber_count(channel_index) > subscribers => {
            world
                .state
                .model
                .record_violation(format!("channel {channel_index} was full, but admitted client {client_index}"));
        }
        Some(client_index) => {
            check_round_robin(world, channel_index, client_index);
            leave(world, client_index);
            world.run_for(100 * MILLI);
        }
        None if is_full || is_node_full => {}
        None => world.state.model.record_violation(format!(
            "channel {channel_index} refused a client with {subscribers} clients and a limit of {limit:?}"
        )),
    }
}

/// Runs `check_no_recipient_on` on a random shard.
pub(super) fn check_no_recipient(world: &mut World, channel_index: usize) {
    let slot = random_node(world);
    let shard = world.state.random.below(world.state.nodes[slot].workers.len() as u64) as usize;
    check_no_recipient_on(world, channel_index, slot, shard);
}

/// Invariant: a client that sends a request on an otherwise empty channel gets exactly one `no-recipient` error.
pub(super) fn check_no_recipient_on(world: &mut World, channel_index: usize, slot: usize, shard: usize) {
    let pattern = world.state.model.channels[channel_index].pattern;
    if guarantee(pattern).fallback != Fallback::Error
        || world.state.model.subscriber_count(channel_index) > 0
        || world.has_violation()
    {
        return;
    }
    let Some(client_index) = world.connect_at(slot, shard, true) else { return };
    world.request_join(client_index, channel_index, true, true);
    if !await_admission(world, client_index) {
        return;
    }
    let before = world.state.model.clients[client_index].errors[1];
    world.state.send_request(client_index);
    world.run_until(2 * SECOND, |world| world.state.model.clients[client_index].errors[1] > before);
    let errors = world.state.model.clients[client_index].errors[1] - before;
    if errors != 1 && world.state.model.channels[channel_index].expired_at.is_none() && !world.has_violation() {
        return world.state.model.record_violation(format!(
            "client {client_index} is alone on channel {channel_index}, but got {errors} no-recipient errors instead of one"
        ));
    }
    leave(world, client_index);
    world.run_for(100 * MILLI);
}

/// Invariant: each of n workers receives exactly k of k·n messages, in the same order in every round.
fn check_round_robin(world: &mut World, channel_index: usize, sender: usize) {
    const ROUNDS: usize = 3;
    let pattern = world.state.model.channels[channel_index].pattern;
    let workers: Vec<usize> = world.state.model.channels[channel_index]
        .clients
        .iter()
        .copied()
        .filter(|client_index| {
            world.state.model.clients[*client_index].is_subscribed() && world.state.model.clients[*client_index].pull
        })
        .collect();
    if !guarantee(pattern).one || workers.is_empty() {
        return;
    }
    let mut message_indices = Vec::new();
    for _ in 0..ROUNDS * workers.len() {
        let message_index = match guarantee(pattern).requests {
            true => Some(world.state.send_request(sender)),
            false => send_with_retries(world, sender),
        };
        message_indices.extend(message_index);
        let pause = world.state.random.below(3 * MILLI);
        world.run_for(pause);
    }
    let sent = message_indices.clone();
    world.run_until(2 * SECOND, |world| {
        sent.iter().all(|message_index| !world.state.model.messages[*message_index].deliveries.is_empty())
    });
    world.run_for(30 * MILLI);
    let mut order = Vec::new();
    let mut counts: BTreeMap<usize, usize> = workers.iter().map(|client_index| (*client_index, 0)).collect();
    for message_index in &message_indices {
        for (receiver, _) in &world.state.model.messages[*message_index].deliveries {
            *counts.entry(*receiver).or_default() += 1;
            order.push(*receiver);
        }
    }
    let all_stayed = workers.iter().all(|client_index| world.state.model.clients[*client_index].is_subscribed());
    let is_even = counts.values().all(|count| *count == message_indices.len() / workers.len());
    let n = workers.len();
    let is_cyclic = order.windows(n + 1).all(|window| window[0] == window[n]);
    // Permitted by docs/spec/patterns.md#push-pull: jobs for a worker that disconnects are lost.
    if all_stayed && !(is_even && is_cyclic) && !world.has_violation() {
        world.state.model.record_violation(format!(
            "channel {channel_index} is not round-robin: workers {workers:?} received in the order {order:?}"
        ));
    }
}

/// Sends a message once the client's earlier bytes have drained enough.
pub fn send_with_retries(world: &mut World, sender: usize) -> Option<usize> {
    for _ in 0..SEND_ATTEMPTS_MAX {
        let message_index = world.state.send_message(sender);
        if message_index.is_some() || world.has_violation() {
            return message_index;
        }
        world.run_for(10 * MILLI);
    }
    None
}

/// Deletes channels until there is room for one more, and returns whether there is. There may be more than `max-channels`,
/// because each node checks that limit locally.
fn make_room(world: &mut World, slot: usize) -> bool {
    let max = world.state.plan.config.channels_max;
    if max > 100 {
        return true;
    }
    let Some(ids) = world.list_channels(slot) else { return true };
    let channels = &world.state.model.channels;
    let known: Vec<usize> = (0..channels.len())
        .filter(|channel_index| {
            world.state.model.certainly_exists(*channel_index) && ids.contains(&channels[*channel_index].id)
        })
        .collect();
    // Permitted by docs/limits.md#maximum-number-of-channels: simultaneous creations on several nodes can exceed `max-channels`.
    let excess = (ids.len() as u64 + 1).saturating_sub(max) as usize;
    if known.len() < excess {
        return false;
    }
    for channel_index in known.into_iter().take(excess) {
        let path = format!("/channels/{}", world.state.model.channels[channel_index].id);
        let status = world
            .request_node(slot, "DELETE", &path, RequestKind::Delete(channel_index))
            .map(|response| response.status);
        if status != Some(200) && !world.has_violation() {
            world
                .state
                .model
                .record_violation(format!("node {slot} failed to delete channel {channel_index}: {status:?}"));
        }
    }
    true
}

/// Creates a channel through a random node, which must succeed if there is room.
pub(super) fn create(world: &mut World, pattern: Pattern, limit: Option<u64>, timeout: Option<u64>) -> Option<usize> {
    let slot = random_node(world);
    if !make_room(world, slot) {
        return None;
    }
    let client_index = world.connect(slot, true)?;
    world.create(client_index, pattern, limit, timeout, false);
    let before = world.state.model.channels.len();
    world.run_until(30 * SECOND, |world| world.state.model.clients[client_index].response.is_some());
    let status = world.state.model.clients[client_index].response.as_ref().map(|response| response.status);
    world.state.disconnect(client_index);
    if world.state.model.channels.len() == before {
        if !world.has_violation() {
            world.state.model.record_violation(format!("node {slot} failed to create a channel: {status:?}"));
        }
        return None;
    }
    Some(before)
}

/// Invariant: when clients race to join a new channel on all nodes, exactly `clientLimit` are admitted. Each of their messages
/// then reaches as many receivers as the pattern requires.
fn check_new_channel(world: &mut World, pattern: Pattern) {
    let up = world.state.running_slots();
    let limit = up.len() as u64 + 1;
    let Some(channel_index) = create(world, pattern, Some(limit), None) else { return };
    let racing: Vec<usize> = (0..up.len() + 3)
        .filter_map(|n| {
            let slot = up[n % up.len()];
            world.join(slot, channel_index, n >= up.len(), true, true)
        })
        .collect();
    let waiting = racing.clone();
    world.run_until(30 * SECOND, |world| {
        waiting.iter().all(|client_index| world.state.model.clients[*client_index].response.is_some())
    });
    let statuses: Vec<Option<u16>> = racing
        .iter()
        .map(|client_index| world.state.model.clients[*client_index].response.as_ref().map(|a| a.status))
        .collect();
    let admitted: Vec<usize> =
        racing.into_iter().filter(|client_index| world.state.model.clients[*client_index].is_subscribed()).collect();
    if admitted.len() as u64 != limit {
        if !world.has_violation() {
            world.state.model.record_violation(format!(
                "channel {channel_index} must admit exactly {limit} clients, but they got {statuses:?}"
            ));
        }
        return;
    }
    let mut message_indices = Vec::new();
    for client_index in &admitted {
        for _ in 0..3 {
            let message_index = match guarantee(pattern).requests {
                true => Some(world.state.send_request(*client_index)),
                false => world.state.send_message(*client_index),
            };
            message_indices.extend(message_index);
            let pause = world.state.random.below(MILLI);
            world.run_for(pause);
        }
    }
    await_deliveries(world, &message_indices, pattern, &admitted);
    if guarantee(pattern).requests {
        for message_index in message_indices.clone() {
            for (receiver, _) in world.state.model.messages[message_index].deliveries.clone() {
                let origin = world.state.model.messages[message_index].sender;
                message_indices.push(world.state.send_reply(receiver, origin));
            }
        }
        await_deliveries(world, &message_indices, pattern, &admitted);
    }
    for message_index in message_indices {
        let expected = expected_receivers(world, message_index, pattern, &admitted);
        let message = &world.state.model.messages[message_index];
        if message.deliveries.len() != expected && !world.has_violation() {
            let description = format!(
                "message {message_index} on {pattern:?} channel {channel_index} must reach {expected} clients, but reached {:?}",
                message.deliveries
            );
            return world.state.model.record_violation(description);
        }
    }
    if world.state.random.coin() {
        check_deletion(world, channel_index, &admitted);
    } else {
        for client_index in admitted {
            leave(world, client_index);
        }
        world.run_for(300 * MILLI);
    }
}

/// How many of the admitted clients must receive a message.
fn expected_receivers(world: &World, message_index: usize, pattern: Pattern, admitted: &[usize]) -> usize {
    let message = &world.state.model.messages[message_index];
    let Expected::Guaranteed(promise) = expected_outcome(pattern, message.verb) else { return 1 };
    let is_for = |client_index: &&usize| {
        promise.is_for(world.state.model.clients[**client_index].role(**client_index == message.sender))
    };
    let max = if promise.one { 1 } else { admitted.len() };
    match admitted.iter().filter(is_for).count().min(max) {
        0 => usize::from(promise.fallback == Fallback::ReturnToSender),
        count => count,
    }
}

/// Waits for the expected deliveries, and a little longer to catch unexpected ones.
fn await_deliveries(world: &mut World, message_indices: &[usize], pattern: Pattern, admitted: &[usize]) {
    world.run_until(2 * SECOND, |world| {
        let has_arrived = |message_index: &usize| {
            world.state.model.messages[*message_index].deliveries.len()
                >= expected_receivers(world, *message_index, pattern, admitted)
        };
        message_indices.iter().all(has_arrived)
    });
    world.run_for(30 * MILLI);
}

/// Invariant: a deleted channel is gone on every node, and its clients are closed with 4404.
fn check_deletion(world: &mut World, channel_index: usize, admitted: &[usize]) {
    let slot = random_node(world);
    let id = world.state.model.channels[channel_index].id.clone();
    let path = format!("/channels/{id}");
    let status =
        world.request_node(slot, "DELETE", &path, RequestKind::Delete(channel_index)).map(|response| response.status);
    if status != Some(200) && !world.has_violation() {
        return world
            .state
            .model
            .record_violation(format!("node {slot} failed to delete channel {channel_index}: {status:?}"));
    }
    for slot in world.state.running_slots() {
        let status =
            world.request_node(slot, "GET", &path, RequestKind::Get(channel_index)).map(|response| response.status);
        if status != Some(404) && !world.has_violation() {
            return world
                .state
                .model
                .record_violation(format!("node {slot} still has deleted channel {channel_index}: {status:?}"));
        }
    }
    world.run_for(SECOND);
    for client_index in admitted {
        let ended = world.state.model.clients[*client_index].ended.map(|(_, reason)| reason);
        if ended != Some(EndReason::Closed(4404)) && !world.has_violation() {
            return world.state.model.record_violation(format!(
                "client {client_index} of deleted channel {channel_index} must be closed with 4404: {ended:?}"
            ));
        }
    }
}

/// Invariant: a channel does not expire while it is in use. Once it is idle for its timeout, its clients are closed with 4408.
fn check_expiry(world: &mut World) {
    let Some(channel_index) = create(world, Pattern::PubSub, None, Some(1_500)) else { return };
    let slot = random_node(world);
    let Some(client_index) = subscribe(world, slot, channel_index, true) else { return };
    for _ in 0..4 {
        world.run_for(800 * MILLI);
        world.state.send_message(client_index);
    }
    world.run_for(100 * MILLI);
    if !world.state.model.clients[client_index].is_subscribed() && !world.has_violation() {
        return world.state.model.record_violation(format!("channel {channel_index} expired while it was in use"));
    }
    world.run_for(2_600 * MILLI);
    let ended = world.state.model.clients[client_index].ended.map(|(_, reason)| reason);
    if ended != Some(EndReason::Closed(4408)) && !world.has_violation() {
        world
            .state
            .model
            .record_violation(format!("idle channel {channel_index} must close its client with 4408: {ended:?}"));
    }
}
