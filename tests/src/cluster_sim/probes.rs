//! End-to-end probes of a healed cluster: every pattern across all nodes, round-robin order, client limits, deletion and expiry.

use std::collections::BTreeMap;

use wrs_core::unstable::pattern::Pattern;

use super::model::{PATTERNS, Want, Why};
use super::state::Life;
use super::world::World;
use crate::patterns::{Due, Otherwise, due, promise};
use crate::sim::{MILLI, SECOND};

/// How often a client with a full socket retries a send.
const ROOM_TRIES: usize = 200;

/// Probes the surviving channels, and then new ones. A short run skips some probes.
pub fn all(world: &mut World) {
    let old: Vec<usize> = (0..world.state.model.channels.len()).collect();
    for at in old {
        if world.is_broken() {
            return;
        }
        if world.state.model.is_sure(at) {
            alone(world, at);
            old_channel(world, at);
        }
    }
    let short = world.state.plan.short;
    for pattern in PATTERNS {
        if world.is_broken() {
            return;
        }
        if !short || world.state.random.below(3) == 0 {
            new_channel(world, pattern);
        }
    }
    if !world.is_broken() && (!short || world.state.random.below(4) == 0) {
        time(world);
    }
    if !world.is_broken() && world.state.plan.aim.upgrade {
        newer_channel(world);
    }
}

/// Invariant: a channel that requires the newest protocol version is created if all nodes support that version. Otherwise it is
/// refused with the reason.
fn newer_channel(world: &mut World) {
    let slot = somewhere(world);
    let Some(number) = world.connect(slot, true).filter(|_| world.state.plan.config.channels_max > 100) else { return };
    world.create(number, Pattern::PubSub, None, None, true);
    world.pass_until(30 * SECOND, |world| world.state.model.clients[number].answer.is_some());
    let answer = world.state.model.clients[number].answer.clone();
    let told = answer.as_ref().map(|answer| (answer.status, answer.text("detail").unwrap_or_default()));
    let state = &mut world.state;
    let mut known = state.nodes.iter().enumerate().filter(|(_, node)| node.life != Life::Never);
    let all = known.all(|(slot, node)| state.plan.is_upgraded(slot, node.run));
    let right = match &told {
        Some((201, _)) => all,
        Some((503, detail)) => !all && detail.contains("an older version"),
        _ => false,
    };
    if !right {
        state.model.break_off(format!(
            "creating a channel of the newest version on node {slot} got {told:?} (all nodes upgraded: {all})"
        ));
    }
}

/// Picks a random running node.
fn somewhere(world: &mut World) -> usize {
    let up = world.state.up();
    world.state.random.pick(&up).copied().unwrap_or(0)
}

/// Joins a channel and waits for the response. Returns the client if it was admitted.
fn seat(world: &mut World, slot: usize, at: usize, pull: bool) -> Option<usize> {
    let number = world.join(slot, at, pull, true, true)?;
    is_seated(world, number).then_some(number)
}

/// Waits for the response to a join, and returns whether the client was admitted. Invariant: a refusal has a valid cause.
pub(super) fn is_seated(world: &mut World, number: usize) -> bool {
    world.pass_until(30 * SECOND, |world| world.state.model.clients[number].answer.is_some());
    let client = &world.state.model.clients[number];
    match client.answer.as_ref().map(|answer| answer.status) {
        Some(101) => true,
        Some(429) => false,
        // A single node may be at `max-clients` (`docs/limits.md`), or the channel may just have expired.
        Some(503) if world.state.model.exact.is_some() => false,
        Some(404) if client.channel.is_some_and(|at| world.state.model.channels[at].timed_out.is_some()) => false,
        other => {
            let what = format!(
                "a probe must be admitted to channel {:?} on node {}, but got {other:?}",
                client.channel, client.slot
            );
            world.state.model.break_off(what);
            false
        }
    }
}

fn leave(world: &mut World, number: usize) {
    if world.state.model.clients[number].lasts() {
        world.state.say_goodbye(number);
    }
}

/// Invariant: a channel that has survived the faults still enforces its client limit exactly, and distributes round-robin.
pub(super) fn old_channel(world: &mut World, at: usize) {
    let slot = somewhere(world);
    let there = world.state.model.there(at);
    let limit = world.state.model.channels[at].limit;
    let is_full = limit.is_some_and(|limit| there as u64 >= limit);
    let no_room = world.state.model.is_full();
    let seated = seat(world, slot, at, false);
    if world.is_broken() || world.state.model.channels[at].timed_out.is_some() {
        return;
    }
    match seated {
        Some(number) if is_full && world.state.model.there(at) > there => {
            world.state.model.break_off(format!("channel {at} was full, but admitted client {number}"));
        }
        Some(number) => {
            turns(world, at, number);
            leave(world, number);
            world.pass(100 * MILLI);
        }
        None if is_full || no_room => {}
        None => world
            .state
            .model
            .break_off(format!("channel {at} refused a client with {there} clients and a limit of {limit:?}")),
    }
}

/// Runs `check_no_recipient_on` on a random shard.
pub(super) fn alone(world: &mut World, at: usize) {
    let slot = somewhere(world);
    let shard = world.state.random.below(world.state.nodes[slot].desks.len() as u64) as usize;
    alone_at(world, at, slot, shard);
}

/// Invariant: a client that sends a request on an otherwise empty channel gets exactly one `no-recipient` error.
pub(super) fn alone_at(world: &mut World, at: usize, slot: usize, shard: usize) {
    let pattern = world.state.model.channels[at].pattern;
    if promise(pattern).otherwise != Otherwise::Told || world.state.model.there(at) > 0 || world.is_broken() {
        return;
    }
    let Some(number) = world.connect_at(slot, shard, true) else { return };
    world.ask_to_be_on(number, at, true, true);
    if !is_seated(world, number) {
        return;
    }
    let before = world.state.model.clients[number].errors[1];
    world.state.send_request(number);
    world.pass_until(2 * SECOND, |world| world.state.model.clients[number].errors[1] > before);
    let told = world.state.model.clients[number].errors[1] - before;
    if told != 1 && world.state.model.channels[at].timed_out.is_none() && !world.is_broken() {
        return world.state.model.break_off(format!(
            "client {number} is alone on channel {at}, but got {told} no-recipient errors instead of one"
        ));
    }
    leave(world, number);
    world.pass(100 * MILLI);
}

/// Invariant: each of n workers receives exactly k of k·n messages, in the same order in every round.
fn turns(world: &mut World, at: usize, sender: usize) {
    const ROUNDS: usize = 3;
    let pattern = world.state.model.channels[at].pattern;
    let queued: Vec<usize> = world.state.model.channels[at]
        .clients
        .iter()
        .copied()
        .filter(|number| world.state.model.clients[*number].is_there() && world.state.model.clients[*number].pull)
        .collect();
    if !promise(pattern).one || queued.is_empty() {
        return;
    }
    let mut marks = Vec::new();
    for _ in 0..ROUNDS * queued.len() {
        let mark = match promise(pattern).requests {
            true => Some(world.state.send_request(sender)),
            false => send_when_there_is_room(world, sender),
        };
        marks.extend(mark);
        let pause = world.state.random.below(3 * MILLI);
        world.pass(pause);
    }
    let all = marks.clone();
    world.pass_until(2 * SECOND, |world| all.iter().all(|mark| !world.state.model.messages[*mark].got.is_empty()));
    world.pass(30 * MILLI);
    let mut order = Vec::new();
    let mut counts: BTreeMap<usize, usize> = queued.iter().map(|number| (*number, 0)).collect();
    for mark in &marks {
        for (receiver, _) in &world.state.model.messages[*mark].got {
            *counts.entry(*receiver).or_default() += 1;
            order.push(*receiver);
        }
    }
    let lasting = queued.iter().all(|number| world.state.model.clients[*number].is_there());
    let exact = counts.values().all(|count| *count == marks.len() / queued.len());
    let n = queued.len();
    let round = order.windows(n + 1).all(|window| window[0] == window[n]);
    if lasting && !(exact && round) && !world.is_broken() {
        world
            .state
            .model
            .break_off(format!("channel {at} is not round-robin: workers {queued:?} received in the order {order:?}"));
    }
}

/// Sends a message once the client's earlier bytes have drained enough.
pub fn send_when_there_is_room(world: &mut World, sender: usize) -> Option<usize> {
    for _ in 0..ROOM_TRIES {
        let mark = world.state.send_message(sender);
        if mark.is_some() || world.is_broken() {
            return mark;
        }
        world.pass(10 * MILLI);
    }
    None
}

/// Deletes channels until there is room for one more, and returns whether there is. There may be more than `max-channels`,
/// because each node checks that limit locally.
fn make_room(world: &mut World, slot: usize) -> bool {
    let most = world.state.plan.config.channels_max;
    if most > 100 {
        return true;
    }
    let Some(ids) = world.list(slot) else { return true };
    let channels = &world.state.model.channels;
    let known: Vec<usize> =
        (0..channels.len()).filter(|at| world.state.model.is_sure(*at) && ids.contains(&channels[*at].id)).collect();
    let excess = (ids.len() as u64 + 1).saturating_sub(most) as usize;
    if known.len() < excess {
        return false;
    }
    for at in known.into_iter().take(excess) {
        let path = format!("/channels/{}", world.state.model.channels[at].id);
        let status = world.ask_node(slot, "DELETE", &path, Want::Delete(at)).map(|answer| answer.status);
        if status != Some(200) && !world.is_broken() {
            world.state.model.break_off(format!("node {slot} failed to delete channel {at}: {status:?}"));
        }
    }
    true
}

/// Creates a channel through a random node, which must succeed if there is room.
pub(super) fn create(world: &mut World, pattern: Pattern, limit: Option<u64>, timeout: Option<u64>) -> Option<usize> {
    let slot = somewhere(world);
    if !make_room(world, slot) {
        return None;
    }
    let number = world.connect(slot, true)?;
    world.create(number, pattern, limit, timeout, false);
    let before = world.state.model.channels.len();
    world.pass_until(30 * SECOND, |world| world.state.model.clients[number].answer.is_some());
    let status = world.state.model.clients[number].answer.as_ref().map(|answer| answer.status);
    world.state.hang_up(number);
    if world.state.model.channels.len() == before {
        if !world.is_broken() {
            world.state.model.break_off(format!("node {slot} failed to create a channel: {status:?}"));
        }
        return None;
    }
    Some(before)
}

/// Invariant: when clients race to join a new channel on all nodes, exactly `clientLimit` are admitted. Each of their messages
/// then reaches as many receivers as the pattern requires.
fn new_channel(world: &mut World, pattern: Pattern) {
    let up = world.state.up();
    let limit = up.len() as u64 + 1;
    let Some(at) = create(world, pattern, Some(limit), None) else { return };
    let racing: Vec<usize> = (0..up.len() + 3)
        .filter_map(|n| {
            let slot = up[n % up.len()];
            world.join(slot, at, n >= up.len(), true, true)
        })
        .collect();
    let waiting = racing.clone();
    world.pass_until(30 * SECOND, |world| {
        waiting.iter().all(|number| world.state.model.clients[*number].answer.is_some())
    });
    let statuses: Vec<Option<u16>> =
        racing.iter().map(|number| world.state.model.clients[*number].answer.as_ref().map(|a| a.status)).collect();
    let seated: Vec<usize> =
        racing.into_iter().filter(|number| world.state.model.clients[*number].is_there()).collect();
    if seated.len() as u64 != limit {
        if !world.is_broken() {
            world
                .state
                .model
                .break_off(format!("channel {at} must admit exactly {limit} clients, but they got {statuses:?}"));
        }
        return;
    }
    let mut marks = Vec::new();
    for number in &seated {
        for _ in 0..3 {
            let mark = match promise(pattern).requests {
                true => Some(world.state.send_request(*number)),
                false => world.state.send_message(*number),
            };
            marks.extend(mark);
            let pause = world.state.random.below(MILLI);
            world.pass(pause);
        }
    }
    arrive(world, &marks, pattern, &seated);
    if promise(pattern).requests {
        for mark in marks.clone() {
            for (receiver, _) in world.state.model.messages[mark].got.clone() {
                let origin = world.state.model.messages[mark].sender;
                marks.push(world.state.send_reply(receiver, origin));
            }
        }
        arrive(world, &marks, pattern, &seated);
    }
    for mark in marks {
        let expected = expected(world, mark, pattern, &seated);
        let message = &world.state.model.messages[mark];
        if message.got.len() != expected && !world.is_broken() {
            let what = format!(
                "message {mark} on {pattern:?} channel {at} must reach {expected} clients, but reached {:?}",
                message.got
            );
            return world.state.model.break_off(what);
        }
    }
    if world.state.random.coin() {
        delete(world, at, &seated);
    } else {
        for number in seated {
            leave(world, number);
        }
        world.pass(300 * MILLI);
    }
}

/// How many of the admitted clients must receive a message.
fn expected(world: &World, mark: usize, pattern: Pattern, seated: &[usize]) -> usize {
    let message = &world.state.model.messages[mark];
    let Due::Promised(promise) = due(pattern, message.verb) else { return 1 };
    let is_for =
        |number: &&usize| promise.is_for(world.state.model.clients[**number].place(**number == message.sender));
    let most = if promise.one { 1 } else { seated.len() };
    match seated.iter().filter(is_for).count().min(most) {
        0 => usize::from(promise.otherwise == Otherwise::Back),
        count => count,
    }
}

/// Waits for the expected deliveries, and a little longer to catch unexpected ones.
fn arrive(world: &mut World, marks: &[usize], pattern: Pattern, seated: &[usize]) {
    world.pass_until(2 * SECOND, |world| {
        let there =
            |mark: &usize| world.state.model.messages[*mark].got.len() >= expected(world, *mark, pattern, seated);
        marks.iter().all(there)
    });
    world.pass(30 * MILLI);
}

/// Invariant: a deleted channel is gone on every node, and its clients are closed with 4404.
fn delete(world: &mut World, at: usize, seated: &[usize]) {
    let slot = somewhere(world);
    let id = world.state.model.channels[at].id.clone();
    let path = format!("/channels/{id}");
    let status = world.ask_node(slot, "DELETE", &path, Want::Delete(at)).map(|answer| answer.status);
    if status != Some(200) && !world.is_broken() {
        return world.state.model.break_off(format!("node {slot} failed to delete channel {at}: {status:?}"));
    }
    for slot in world.state.up() {
        let status = world.ask_node(slot, "GET", &path, Want::Get(at)).map(|answer| answer.status);
        if status != Some(404) && !world.is_broken() {
            return world.state.model.break_off(format!("node {slot} still has deleted channel {at}: {status:?}"));
        }
    }
    world.pass(SECOND);
    for number in seated {
        let ended = world.state.model.clients[*number].ended.map(|(_, why)| why);
        if ended != Some(Why::Closed(4404)) && !world.is_broken() {
            return world
                .state
                .model
                .break_off(format!("client {number} of deleted channel {at} must be closed with 4404: {ended:?}"));
        }
    }
}

/// Invariant: a channel does not expire while it is in use. Once it is idle for its timeout, its clients are closed with 4408.
fn time(world: &mut World) {
    let Some(at) = create(world, Pattern::PubSub, None, Some(1_500)) else { return };
    let slot = somewhere(world);
    let Some(number) = seat(world, slot, at, true) else { return };
    for _ in 0..4 {
        world.pass(800 * MILLI);
        world.state.send_message(number);
    }
    world.pass(100 * MILLI);
    if !world.state.model.clients[number].is_there() && !world.is_broken() {
        return world.state.model.break_off(format!("channel {at} expired while it was in use"));
    }
    world.pass(2_600 * MILLI);
    let ended = world.state.model.clients[number].ended.map(|(_, why)| why);
    if ended != Some(Why::Closed(4408)) && !world.is_broken() {
        world.state.model.break_off(format!("idle channel {at} must close its client with 4408: {ended:?}"));
    }
}
