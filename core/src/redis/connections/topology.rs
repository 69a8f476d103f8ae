//! The Redis primaries that this node connects to, and the hash slots of each. The *locator* finds them by asking Sentinels or the nodes
//! of a Redis Cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::locator::Locator;
use super::primary::Primary;
use super::slots::{Address, Redirect, SlotMap};
use super::topics::Topics;
use crate::base::boxed_map::BoxedMap;
use crate::base::time::Time;
use crate::bridge::RECONNECT;
use crate::model::engine_memory::EngineMemory;
use crate::peer_message::engine::Refusals;
use crate::redis::reports::Reports;
use crate::redis::wire::scripts::{Call, IS_CLUSTER, Reply};
use crate::settings::{BridgeServer, BridgeSettings};

/// The most primaries that a node connects to. The slots of further ones are unavailable.
const PRIMARIES_MAX: usize = 256;
/// Requests are refused once their primary has been unavailable for this long.
const OUTAGE_WAIT: Duration = Duration::from_secs(1);
/// How long a primary without slots stays connected after an `ASK` has named it.
const IMPORT_LINGER: Duration = Duration::from_secs(15);

/// Names one attempt to connect to a server, and the connections that it opens.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SessionId {
    /// `None` for the locator.
    primary: Option<Address>,
    attempt: u64,
}

impl SessionId {
    /// Whether it needs a second connection, for subscriptions.
    pub fn subscribes(&self) -> bool {
        self.primary.is_some()
    }

    pub(in crate::redis) fn primary(&self) -> Option<&Address> {
        self.primary.as_ref()
    }
}

#[derive(Debug)]
pub(in crate::redis) struct Topology {
    settings: BridgeSettings,
    /// `None` while the configured URLs are known to be those of a primary.
    locator: Option<Locator>,
    slots: SlotMap,
    primaries: BoxedMap<Address, Primary>,
    /// The primaries that have no slots, and until when each stays.
    spare: BoxedMap<Address, Time>,
    last_attempt: u64,
    started: Time,
    moves: u64,
}

impl Topology {
    pub(in crate::redis) fn new(settings: &BridgeSettings, now: Time) -> Self {
        Topology {
            settings: settings.clone(),
            locator: Some(Locator::new(settings, now)),
            slots: SlotMap::default(),
            primaries: BoxedMap::new(),
            spare: BoxedMap::new(),
            last_attempt: 0,
            started: now,
            moves: 0,
        }
    }

    pub(in crate::redis) fn owner(&self, slot: u16) -> Option<&Address> {
        self.slots.owner(slot)
    }

    /// Returns one slot of each primary.
    pub(in crate::redis) fn one_slot_each(&self) -> BTreeMap<&Address, u16> {
        self.slots.one_slot_each()
    }

    /// The number of `MOVED` redirects that have changed a slot's primary.
    pub(in crate::redis) fn moves(&self) -> u64 {
        self.moves
    }

    pub(in crate::redis) fn configured_servers(&self) -> usize {
        self.settings.servers().len()
    }

    pub(in crate::redis) fn is_cluster(&self) -> bool {
        self.locator.as_ref().is_some_and(Locator::is_cluster)
    }

    /// Iterates over the primaries that have slots.
    pub(in crate::redis) fn owners(&self) -> impl Iterator<Item = &Primary> {
        self.primaries.iter().filter(|(address, _)| !self.spare.contains_key(address)).map(|(_, primary)| primary)
    }

    /// Whether all primaries are usable.
    pub(in crate::redis) fn is_connected(&self) -> bool {
        self.owners().map(|primary| primary.unavailable_since().is_none()).reduce(|all, next| all && next) == Some(true)
    }

    /// Whether a primary is usable that does not have this slot.
    pub(in crate::redis) fn has_usable_beside(&self, slot: u16) -> bool {
        let is_other = |address| Some(address) != self.owner(slot) && !self.spare.contains_key(address);
        self.primaries.iter().any(|(address, primary)| is_other(address) && primary.unavailable_since().is_none())
    }

    /// Whether requests for this primary, or for a slot without one, are refused.
    pub(in crate::redis) fn is_down(&self, now: Time, address: Option<&Address>) -> bool {
        let primary = address.and_then(|address| self.primaries.get(address));
        let since = primary.map_or(Some(self.started), Primary::unavailable_since);
        since.is_some_and(|since| now.since(since) >= OUTAGE_WAIT)
    }

    /// How full a primary was at its last probe. `None` if it has no `maxmemory`.
    pub(in crate::redis) fn memory(&self, address: &Address) -> Option<EngineMemory> {
        self.primaries.get(address)?.memory()
    }

    /// Takes the refusals of all primaries since the last call.
    pub(in crate::redis) fn take_refusals(&mut self) -> Refusals {
        let mut sum = Refusals::default();
        for Refusals { full, read_only } in self.primaries.values_mut().map(Primary::take_refusals) {
            sum.full += full;
            sum.read_only += read_only;
        }
        sum
    }

    pub(in crate::redis) fn get(&self, address: &Address) -> Option<&Primary> {
        self.primaries.get(address)
    }

    pub(in crate::redis) fn primary(&mut self, address: &Address) -> Option<&mut Primary> {
        self.primaries.get_mut(address)
    }

    pub(in crate::redis) fn topics(&mut self, address: &Address) -> Option<&mut Topics> {
        self.primary(address)?.topics()
    }

    pub(in crate::redis) fn sessions(&self) -> impl Iterator<Item = (SessionId, &BridgeServer)> {
        let locator = self.locator.iter().map(|locator| (None, locator.dialer()));
        let primaries = self.primaries.iter().map(|(address, primary)| (Some(address.clone()), primary.dialer()));
        locator
            .chain(primaries)
            .filter_map(|(primary, dialer)| Some((SessionId { primary, attempt: dialer.attempt()? }, dialer.server()?)))
    }

    pub(in crate::redis) fn is_current(&self, id: &SessionId) -> bool {
        let dialer = match &id.primary {
            None => self.locator.as_ref().map(Locator::dialer),
            Some(address) => self.primaries.get(address).map(Primary::dialer),
        };
        dialer.is_some_and(|dialer| dialer.attempt() == Some(id.attempt))
    }

    /// Starts the attempts that are due. Returns the primaries whose connections must be closed, and why.
    pub(in crate::redis) fn tick(&mut self, now: Time, reports: &mut Reports) -> Vec<(Address, String)> {
        let has_sentinels = self.locator.as_ref().is_some_and(Locator::has_sentinels);
        let is_outage =
            !self.is_connected() || (has_sentinels && self.owners().any(|primary| primary.may_be_deposed(now)));
        if let Some(locator) = &mut self.locator {
            locator.tick(now, is_outage, &mut self.last_attempt, reports);
        }
        let primaries = self.primaries.iter_mut();
        primaries
            .filter_map(|(address, primary)| {
                primary.tick(now, &mut self.last_attempt).map(|why| (address.clone(), why))
            })
            .collect()
    }

    /// Removes a primary that has neither slots nor calls.
    pub(in crate::redis) fn remove_unused(&mut self, now: Time) -> Option<Address> {
        let has_calls = |address: &Address| self.primaries.get(address).is_some_and(Primary::has_calls);
        let (address, _) = self.spare.extract_if(.., |address, until| now >= *until && !has_calls(address)).next()?;
        self.primaries.remove(&address);
        Some(address)
    }

    pub(in crate::redis) fn on_connected(&mut self, id: &SessionId) {
        match &id.primary {
            None => {
                if let Some(locator) = &mut self.locator {
                    locator.on_connected();
                }
            }
            Some(address) => {
                if let Some(primary) = self.primary(address) {
                    primary.on_connected();
                }
            }
        }
    }

    /// Starts the search again if the configured server has turned out to be part of a cluster.
    pub(in crate::redis) fn on_primary_failed(&mut self, now: Time, reason: &str) {
        if self.locator.is_none() && reason.contains(IS_CLUSTER) {
            self.locator = Some(Locator::new(&self.settings, now + RECONNECT.max));
        }
    }

    pub(in crate::redis) fn on_locator_failed(&mut self, now: Time, reason: &str, reports: &mut Reports) {
        if let Some(locator) = &mut self.locator {
            locator.fail(now, reason, reports);
        }
    }

    pub(in crate::redis) fn take_query(&mut self, now: Time) -> Option<Call> {
        self.locator.as_mut()?.take_call(now)
    }

    /// Returns whether the slots have changed.
    pub(in crate::redis) fn on_located(&mut self, now: Time, reply: &Reply, reports: &mut Reports) -> bool {
        let connected = self.is_connected().then_some(&self.slots);
        let Some(slots) = self.locator.as_mut().and_then(|locator| locator.on_reply(now, reply, connected, reports))
        else {
            return false;
        };
        let owners: BTreeSet<Address> = slots.owners().cloned().collect();
        self.locator.take_if(|_| owners.contains(&Address::Configured));
        if slots == self.slots {
            return false;
        }
        for address in self.primaries.keys().filter(|address| !owners.contains(address)) {
            self.spare.entry(address.clone()).or_insert(now);
        }
        for address in &owners {
            self.add_owner(now, address);
        }
        let announced = owners.iter().flat_map(|address| self.servers_at(address));
        let mut servers: Vec<_> = self.settings.servers().iter().cloned().chain(announced).collect();
        let mut urls = BTreeSet::new();
        servers.retain(|server| urls.insert(server.url().to_owned()));
        if let Some(locator) = &mut self.locator
            && locator.is_cluster()
        {
            locator.set_servers(servers);
        }
        self.slots = slots;
        true
    }

    /// Reads a reply of the primary at `from` that asks to repeat the call, and connects to the primary that it names.
    pub(in crate::redis) fn follow_redirect(&mut self, now: Time, from: &Address, reply: &Reply) -> Option<Redirect> {
        let redirect = Redirect::decode(reply, self.primaries.get(from).map_or("", |primary| primary.dialer().host()))?;
        match &redirect {
            _ if !self.is_cluster() => return Some(Redirect::Again),
            Redirect::Moved(slot, address) => {
                self.add_owner(now, address);
                self.moves += u64::from(self.slots.owner(*slot) != Some(address));
                self.slots.set_owner(*slot, address.clone());
            }
            Redirect::Ask(address) if self.spare.contains_key(address) || !self.primaries.contains_key(address) => {
                self.add_owner(now, address);
                self.spare.extend(self.primaries.contains_key(address).then(|| (address.clone(), now + IMPORT_LINGER)));
            }
            Redirect::Ask(_) | Redirect::Again => {}
        }
        Some(redirect)
    }

    fn add_owner(&mut self, now: Time, address: &Address) {
        self.spare.remove(address);
        if !self.primaries.contains_key(address) && self.primaries.len() < PRIMARIES_MAX {
            self.primaries.insert(address.clone(), Primary::new(self.servers_at(address), now));
        }
    }

    fn servers_at(&self, address: &Address) -> Vec<BridgeServer> {
        match address {
            Address::Configured => self.settings.servers().to_vec(),
            Address::Announced(host, port) => self.settings.announced(host, *port).into_iter().collect(),
        }
    }
}
