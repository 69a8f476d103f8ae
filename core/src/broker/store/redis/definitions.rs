//! On shard 0: applies the feeds and webhooks that any relay has created on shared channels to this relay's catalogue. The *engine* (Redis)
//! holds a *definition* for each such channel name. This compares each with the catalogue, and proposes ordinary commands until they are
//! equal, one at a time for each name.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::allowance::next_iteration;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ChannelId;
use crate::base::time::Time;
use crate::broker::bus::control::{ControlRequests, Proposer};
use crate::broker::bus::{Bus, Timer};
use crate::model::catalogue::{Command, Outcome, Removal, Removed};
use crate::model::definition::{Definition, Definitions};
use crate::model::name::ChannelName;
use crate::peer_message::NodeCommand;
use crate::peer_message::catalogue::Applied;
use crate::peer_message::relay::{RelayResponse, RequestId};
use crate::redis::Content;
use crate::telemetry::event::Event;
use crate::users::namespaces::Namespaces;
use crate::webhook::HookChange;

/// The most proposals that await their outcome, and the most names that are compared in one iteration.
const STEP_NAMES: usize = 64;
/// The pause after a proposal has failed.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The pause before a name is compared again that cannot be applied, or that another node of this cluster has changed. That
/// node may know a newer definition.
const REVIEW_DELAY: Duration = Duration::from_secs(1);
/// How long another node's request waits for a revision. That node has given up by then.
const REQUEST_WAIT: Duration = Duration::from_secs(15);

/// What makes the catalogue's entry of a name equal to its definition.
enum Next {
    Nothing,
    Propose(Command),
    /// Another node has created it, and not all have applied that.
    Wait,
    /// The definition cannot be applied, for this reason.
    Blocked(&'static str),
}

/// Another node waits until the catalogue has this revision.
#[derive(Debug)]
struct Request {
    id: RequestId,
    revision: u64,
    deadline: Time,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct AppliedDefinitions {
    /// `None` until the link has loaded them.
    wanted: Option<Definitions>,
    is_connected: bool,
    /// The names that may differ: those to compare now, those to compare later, and those with a proposal.
    due: BTreeSet<ChannelName>,
    delayed: BoxedMap<ChannelName, Time>,
    proposed: BTreeSet<ChannelName>,
    /// The names that cannot be applied. Each has been logged.
    blocked: BTreeSet<ChannelName>,
    requests: BoxedMap<ChannelName, Vec<Request>>,
    has_caught_up: bool,
    timer: Option<Time>,
}

fn next_for_hooks(bus: &Bus, channel: ChannelId, wanted: &Definition) -> Next {
    let known = bus.catalogue.hooks();
    let changed = known.of(channel).find_map(|(id, old)| match wanted.hooks.get(&id) {
        Some(new) if new == old => None,
        Some(new) if new.version == old.version + 1 => {
            Some((id, HookChange::Replace { hook: Box::new(new.clone()), sets_options: true }))
        }
        _ => Some((id, HookChange::Delete)),
    });
    let added = || {
        let (id, hook) = wanted.hooks.iter().find(|(id, _)| known.get(channel, **id).is_none())?;
        Some((*id, HookChange::Create(Box::new(hook.clone()))))
    };
    changed.or_else(added).map_or(Next::Nothing, |(id, change)| Next::Propose(Command::Hook { channel, id, change }))
}

fn next_for(bus: &mut Bus, namespaces: &Namespaces, name: &ChannelName, wanted: &Definition) -> Next {
    let catalogue = bus.catalogue;
    let Some((id, old)) = catalogue.find(name.as_str()).and_then(|id| Some((id, catalogue.channel(id)?))) else {
        let (preferred, mut channel) = match (&wanted.feed, namespaces.settings_on_use(name)) {
            _ if wanted.is_empty() => return Next::Nothing,
            (Some((id, feed)), _) => (Some(ChannelId::from_bits(id.bits(), bus.config.id_length)), feed.clone()),
            (None, Some((channel, _))) if channel.shared => (None, channel),
            (None, _) => return Next::Blocked("its namespace is not shared on this relay"),
        };
        channel.name = Some(name.clone());
        let random = || ChannelId::from_bits(bus.env.random.bits128(), bus.config.id_length);
        let id = preferred.filter(|id| catalogue.get(*id).is_none()).unwrap_or_else(random);
        return Next::Propose(Command::create(id, channel));
    };
    let delete = Next::Propose(Command::Delete { id, why: Removal::Deleted });
    match wanted.feed.as_ref().map(|(_, feed)| feed) {
        _ if wanted.is_empty() && !old.shared => Next::Nothing,
        // Its messages would be lost.
        _ if old.is_durable() => Next::Blocked("this relay has a durable channel with that name; delete that one"),
        Some(new) if !new.is_same_channel(old) => delete,
        Some(new) if new != old => Next::Propose(Command::update(id, old, new.clone())),
        None if old.is_shared_feed() => delete,
        None if !old.shared => {
            Next::Blocked("this relay has a channel with that name which is not shared; delete that one")
        }
        _ if !catalogue.is_confirmed(id) => Next::Wait,
        _ => next_for_hooks(bus, id, wanted),
    }
}

impl AppliedDefinitions {
    /// Call [`AppliedDefinitions::advance`] after this, a request, an outcome and the timer.
    pub(in crate::broker) fn on_definitions(
        &mut self,
        bus: &Bus,
        entries: Definitions,
        changed: BTreeSet<ChannelName>,
    ) {
        if self.wanted.replace(entries).is_none() {
            // The catalogue may be from an earlier run.
            let (catalogue, feeds) = (bus.catalogue, bus.catalogue.feeds().all().iter().map(|(id, _)| *id));
            let defined = feeds.chain(catalogue.hooks().channels(None)).filter_map(|id| catalogue.channel(id));
            self.due.extend(defined.filter(|channel| channel.shared).filter_map(|channel| channel.name.clone()));
        }
        self.due.extend(changed);
    }

    pub(in crate::broker) fn on_connected(&mut self, is_connected: bool) {
        self.is_connected = is_connected;
    }

    /// Responds once the catalogue has at least this revision of a definition.
    pub(in crate::broker) fn on_request(&mut self, now: Time, id: RequestId, name: ChannelName, revision: u64) {
        self.requests.entry(name.clone()).or_default().push(Request { id, revision, deadline: now + REQUEST_WAIT });
        self.due.insert(name);
    }

    pub(in crate::broker) fn on_settled(&mut self, bus: &mut Bus, name: ChannelName, outcome: Outcome) {
        self.proposed.remove(&name);
        match outcome {
            Outcome::Created | Outcome::Noted | Outcome::Deleted | Outcome::Hooked => _ = self.due.insert(name),
            Outcome::Full => self.block(bus, name, "this relay has too many channels"),
            Outcome::TooNew => self.block(bus, name, "a node of this cluster runs an older version"),
            _ => _ = self.delayed.insert(name, bus.now + RETRY_DELAY),
        }
    }

    /// Compares the names again that a change of the catalogue may have made differ.
    pub(in crate::broker) fn on_applied(&mut self, bus: &mut Bus, Applied { command, removed, .. }: &Applied) {
        let Some(wanted) = &self.wanted else { return };
        let name = match (command, removed) {
            (_, Removed::Channel(channel)) => channel.name.as_ref().filter(|name| wanted.contains_key(*name)),
            (Command::Create { channel, .. } | Command::Update { channel, .. }, _) if channel.is_shared_feed() => {
                channel.name.as_ref()
            }
            (Command::Hook { channel, .. }, _) => bus
                .catalogue
                .channel(*channel)
                .filter(|channel| channel.shared)
                .and_then(|channel| channel.name.as_ref()),
            _ => None,
        };
        let all = matches!(removed, Removed::All(_)).then(|| wanted.iter().map(|(name, _)| name));
        let names = name.into_iter().chain(all.into_iter().flatten()).filter(|name| !self.proposed.contains(*name));

        let at = if bus.members().iter().count() > 1 { bus.now + REVIEW_DELAY } else { bus.now };
        let before = self.delayed.len();
        for name in names {
            self.delayed.entry(name.clone()).or_insert(at);
        }
        if self.delayed.len() > before {
            self.set_timer(bus);
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &Bus) {
        self.timer = None;
        // Without the engine, this node may have missed what another node of its cluster has applied.
        let may_review = self.is_connected || bus.members().iter().count() <= 1;
        for (name, _) in self.delayed.extract_if(.., |_, at| *at <= bus.now).collect::<Vec<_>>() {
            if may_review || self.requests.contains_key(&name) {
                self.due.insert(name);
            } else {
                self.delayed.insert(name, bus.now + REVIEW_DELAY);
            }
        }
        self.requests.retain(|_, requests| {
            requests.retain(|request| bus.now < request.deadline);
            !requests.is_empty()
        });
    }

    fn block(&mut self, bus: &mut Bus, name: ChannelName, reason: &'static str) {
        if self.blocked.insert(name.clone()) {
            bus.report(Event::DefinitionBlocked { channel: name.to_string(), reason: reason.to_owned() });
        }
        self.delayed.insert(name, bus.now + REVIEW_DELAY);
    }

    fn finish(&mut self, bus: &mut Bus, name: &ChannelName, revision: u64) {
        self.blocked.remove(name);
        self.delayed.remove(name);
        let requests =
            self.requests.get_mut(name).map(|requests| requests.extract_if(.., |request| request.revision <= revision));
        for request in requests.into_iter().flatten() {
            bus.send_to_engine(Content::Respond(request.id, RelayResponse::Done));
        }
    }

    /// Compares the names that are due, as far as the limits allow.
    pub(in crate::broker) fn advance(&mut self, bus: &mut Bus, control: &mut ControlRequests, namespaces: &Namespaces) {
        for _ in 0..STEP_NAMES {
            let Some(wanted) = self.wanted.as_ref().filter(|_| self.proposed.len() < STEP_NAMES) else { break };
            let Some(name) = self.due.pop_first() else { break };
            // It is compared again after its outcome.
            if self.proposed.contains(&name) {
                continue;
            }
            let definition = wanted.get(&name).cloned().unwrap_or_default();
            match next_for(bus, namespaces, &name, &definition) {
                Next::Nothing => self.finish(bus, &name, definition.revision),
                Next::Wait => _ = self.delayed.insert(name, bus.now + RETRY_DELAY),
                Next::Blocked(reason) => self.block(bus, name, reason),
                Next::Propose(command) => {
                    self.proposed.insert(name.clone());
                    control.propose(bus, Proposer::Definition(name), command, None);
                }
            }
        }
        if !self.has_caught_up && self.wanted.is_some() && self.is_settled() {
            self.has_caught_up = true;
            bus.send_to_all_shards(|| NodeCommand::DefinitionsApplied);
        }
        self.set_timer(bus);
    }

    /// Whether the catalogue has all definitions that can be applied.
    fn is_settled(&self) -> bool {
        self.due.iter().chain(&self.proposed).chain(self.delayed.keys()).all(|name| self.blocked.contains(name))
    }

    fn set_timer(&mut self, bus: &mut Bus) {
        let has_work = self.wanted.is_some() && !self.due.is_empty() && self.proposed.len() < STEP_NAMES;
        let expiry = (!self.requests.is_empty()).then(|| self.timer.unwrap_or(bus.now + REQUEST_WAIT));
        let at = self.delayed.values().copied().chain(expiry).chain(has_work.then_some(bus.now)).min();
        bus.set_timer(&mut self.timer, Timer::Definitions, at.map(|at| at.max(next_iteration(bus.now))));
    }
}
