//! Cluster formation: which node bootstraps a cluster, and which nodes join it.
//!
//! With `WRS_SEEDS`, a node bootstraps a cluster only after it has tried to contact every seed, and only while it holds
//! exclusive *promises* from a majority of the seeds, including itself. A promise never times out. It ends only when
//! its holder releases it or another node takes over the holder's address. So two nodes never both bootstrap, however
//! the network is partitioned. Seeds that have lost their disks have also forgotten their cluster. A node with a data
//! directory therefore gives every seed time to respond first, and later keeps checking whether a seed is in another
//! cluster. The module [`seeds`](super::seeds) identifies the seeds.
//!
//! Without seeds, a node bootstraps its own cluster immediately and keeps probing `WRS_DOMAIN` for other clusters. A
//! single node without channels joins any cluster that it finds. If two larger clusters respond there, one that has no
//! channels merges into the other ([`merge`](super::merge)). Two clusters with channels stay separate and log
//! that.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::directive::StartError;
use super::links::Link;
use super::seeds::Seeds;
use super::wire::{ControlMessage, Greeting};
use super::{Cluster, Directive};
use crate::base::id::{NodeId, NodeSession};
use crate::base::time::{Time, earlier};
use crate::link::Introduction;
use crate::settings::{NEEDS_CLUSTER_SECRET, NodeAddress};
use crate::telemetry::event::Event;

/// The interval between attempts to identify the node at a seed's address.
const SEED_DIAL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node with a data directory waits for all seeds, before a majority of them may bootstrap a cluster.
const ALL_SEEDS_WAIT: Duration = Duration::from_secs(30);
/// How often a member with a data directory looks for seeds outside its cluster.
const SPLIT_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a node collects promises before it releases the ones it has.
const PROMISE_TIMEOUT: Duration = Duration::from_millis(1000);
/// The average interval between probes of `WRS_DOMAIN`. The first applies to a node that may have to join another
/// cluster, the second to a member of a multi-node cluster with channels.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const SLOW_PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// How long another cluster is remembered after the last contact with it.
const OTHER_CLUSTER_TTL: Duration = Duration::from_secs(95);
/// The maximum number of nodes read from one probe response.
const PROBED_NODES_MAX: usize = 64;

/// An attempt to collect promises.
#[derive(Debug)]
struct PromiseRound {
    since: Time,
    promised: BTreeSet<NodeId>,
}

/// The state of cluster formation, and of the discovery of other clusters afterwards.
#[derive(Debug, Default)]
pub(super) struct Bootstrap {
    pub(super) seeds: Seeds,
    /// The node that holds this node's promise, and its address.
    promise: Option<(NodeId, Option<NodeAddress>)>,
    promise_round: Option<PromiseRound>,
    /// When this node began to look for its seeds.
    searching_since: Option<Time>,
    next_split_check: Option<Time>,
    next_probe: Option<Time>,
    /// The delay from the first periodic check to the first probe. It is a duration because the node is created before
    /// the clock is read.
    startup_delay: Option<Duration>,
    /// Addresses of nodes in other clusters that a probe returned and that have not been dialed yet.
    discovered: Vec<NodeAddress>,
    /// The other cluster that last responded at `WRS_DOMAIN`, and when.
    last_probed: Option<(u64, Time)>,
    /// Another cluster that stays separate from this one: its id, one of its addresses, and the time of the last
    /// contact.
    pub(super) apart: Option<(u64, NodeAddress, Time)>,
}

impl Bootstrap {
    /// Resets the state, except for the seeds' addresses and the probe timer.
    pub(super) fn reset(&mut self) {
        let Bootstrap { seeds, next_probe, .. } = std::mem::take(self);
        *self = Bootstrap { seeds: seeds.reset(), next_probe, ..Bootstrap::default() };
    }

    /// When this node next looks for other clusters.
    pub(super) fn next_probe(&self) -> Option<Time> {
        earlier(self.next_probe, self.next_split_check)
    }
}

impl Cluster {
    /// Refuses to start a node that would wait forever for other nodes, because it has no cluster port.
    pub(super) fn check_alone(&self) -> Result<(), StartError> {
        let has_others = || self.group.as_ref().is_some_and(|group| !group.raft.is_only_member());
        match self.config.has_cluster_port() {
            false if has_others() => {
                Err(StartError::Stored(format!("it lists other nodes, but {NEEDS_CLUSTER_SECRET}")))
            }
            false if !self.config.seeds.is_empty() => {
                Err(StartError::Settings(format!("WRS_SEEDS is set, but {NEEDS_CLUSTER_SECRET}")))
            }
            _ => Ok(()),
        }
    }

    /// Bootstraps a single-node cluster, unless seeds are configured.
    pub(super) fn start_formation(&mut self) -> Result<(), StartError> {
        if self.config.seeds.is_empty() {
            self.bootstrap_cluster()?;
            self.start_probing();
        }
        Ok(())
    }

    /// Starts probing `WRS_DOMAIN` after a random delay, unless seeds are configured or the node stays alone.
    pub(super) fn start_probing(&mut self) {
        if self.config.seeds.is_empty() && self.config.has_cluster_port() {
            let delay = u64::try_from(self.config.startup_delay_max.as_nanos()).unwrap_or(u64::MAX);
            let delay = Duration::from_nanos(self.random.below(delay));
            self.bootstrap.startup_delay = Some(delay);
            self.bootstrap.next_probe = Some(self.now);
        }
    }

    // With seeds.

    /// Returns the seeds to link with while this node has no leader.
    pub(super) fn seeds_to_link(&self) -> Vec<(NodeSession, NodeAddress)> {
        let seeds = if self.leader.is_none() { self.seed_nodes() } else { Vec::new() };
        let others = seeds.into_iter().filter(|(_, who)| who.node != self.me.node);
        others.map(|(address, who)| (who.life, address)).collect()
    }

    pub(super) fn tick_bootstrap(&mut self) {
        if self.departures.is_leaving() {
            return;
        }
        self.probe_for_clusters();
        self.check_for_split();
        if self.group.is_some() || self.joining.is_some() {
            return;
        }
        self.bootstrap.searching_since.get_or_insert(self.now);
        self.resolve_seeds();
        for address in self.seeds() {
            self.dial(&address, SEED_DIAL_INTERVAL);
        }
        self.withdraw_stale_promise();
        if self.now >= self.next_join_attempt && !self.join_any_seed() {
            self.request_promises();
        }
    }

    /// Whether to keep waiting for a seed that has not responded. It may have the only copy of the cluster's data.
    pub(super) fn waits_for_all_seeds(&self) -> bool {
        let has_time = self.bootstrap.searching_since.is_none_or(|since| self.now.since(since) < ALL_SEEDS_WAIT);
        self.has_data_dir() && has_time && self.seed_nodes().len() < self.count_seeds()
    }

    /// Connects to the seeds that are not known to be members. If one is in another cluster, the greetings show that.
    fn check_for_split(&mut self) {
        let is_due = self.bootstrap.next_split_check.is_none_or(|at| at <= self.now);
        if !is_due || !self.has_data_dir() || self.config.seeds.is_empty() {
            return;
        }
        self.bootstrap.next_split_check = Some(self.now + SPLIT_CHECK_INTERVAL);
        if self.group.is_none() {
            return;
        }
        self.resolve_seeds();
        for address in self.seeds() {
            let is_linked = |node| node == self.me.node || self.links.reaches(node);
            let is_member = self.members.iter().any(|(_, member)| member.address == address);
            if !is_member && !self.seed_at(&address).is_some_and(|who| is_linked(who.node)) {
                self.dial(&address, SEED_DIAL_INTERVAL);
            }
        }
        self.greet_all();
    }

    /// Returns the addresses of the seeds that are known to be in a cluster.
    pub(super) fn seeds_in_cluster(&self) -> Vec<NodeAddress> {
        let mut seeds = self.seed_nodes();
        seeds.retain(|(_, who)| {
            let announced = self.links.get(who.life).and_then(Link::cluster);
            announced.is_some() || who.cluster.is_some()
        });
        seeds.into_iter().map(|(address, _)| address).collect()
    }

    /// Returns the address of the node that holds this node's promise, if there is no link to it.
    pub(super) fn unlinked_promise_holder(&self) -> Option<&NodeAddress> {
        let (holder, address) = self.bootstrap.promise.as_ref()?;
        address.as_ref().filter(|_| !self.links.reaches(*holder))
    }

    /// Starts joining the cluster of a seed. Returns false if no seed is known to be in a cluster.
    fn join_any_seed(&mut self) -> bool {
        let seeds = self.seeds_in_cluster();
        // Pick one at random, because the first seed's cluster may have lost its majority.
        let at = usize::try_from(self.random.below(seeds.len() as u64)).ok().and_then(|at| seeds.get(at).cloned());
        match at {
            Some(address) => {
                self.release_promises();
                self.start_join(address, None, false);
                true
            }
            None => false,
        }
    }

    /// Withdraws this node's promise if another node has taken over the holder's address.
    fn withdraw_stale_promise(&mut self) {
        let Some((holder, address)) = &self.bootstrap.promise else { return };
        let at = address.as_ref().and_then(|address| self.discovery.found(address));
        let other = at.and_then(|found| found.who.as_ref().ok()).is_some_and(|who| who.node != *holder);
        if other && *holder != self.me.node {
            self.bootstrap.promise = None;
        }
    }

    /// Requests promises from the other seeds if this node has the lowest id among the linked seeds that are in no
    /// cluster.
    fn request_promises(&mut self) {
        let seeds: Vec<Introduction> = self.seed_nodes().into_iter().map(|(_, who)| who).collect();
        let mut candidates: BTreeSet<NodeId> = seeds
            .iter()
            .filter(|who| self.links.get(who.life).is_some_and(|link| link.cluster().is_none()))
            .map(|who| who.node)
            .collect();
        if !seeds.iter().any(|who| who.node == self.me.node) {
            // Only a seed may bootstrap a cluster.
            return;
        }
        candidates.insert(self.me.node);
        if let Some(promise_round) = &self.bootstrap.promise_round {
            if self.now.since(promise_round.since) >= PROMISE_TIMEOUT {
                self.release_promises();
                self.next_join_attempt = self.now + Duration::from_millis(200 + self.random.below(800));
            }
            return;
        }
        if self.waits_for_all_seeds() || self.seeds().iter().any(|address| self.discovery.found(address).is_none()) {
            // A seed that has not responded yet may be in a cluster that most of the seeds have forgotten.
            return;
        }
        let free = self.bootstrap.promise.as_ref().is_none_or(|(holder, _)| *holder == self.me.node);
        if candidates.len() < self.majority() || candidates.first() != Some(&self.me.node) || !free {
            return;
        }
        self.bootstrap.promise = Some((self.me.node, None));
        self.bootstrap.promise_round = Some(PromiseRound { since: self.now, promised: BTreeSet::from([self.me.node]) });
        let own = self.me.node;
        for who in seeds.iter().filter(|who| candidates.contains(&who.node) && who.node != own) {
            self.post(who.life, &ControlMessage::Ask);
        }
        self.count_promises();
    }

    fn count_promises(&mut self) {
        let seeds: BTreeSet<NodeId> = self.seed_nodes().iter().map(|(_, who)| who.node).collect();
        let Some(promise_round) = &self.bootstrap.promise_round else { return };
        if promise_round.promised.intersection(&seeds).count() < self.majority() {
            return;
        }
        self.bootstrap.promise_round = None;
        if let Err(why) = self.bootstrap_cluster() {
            return self.fail(why.to_string());
        }
        self.introduce();
        self.greet_all();
    }

    /// Abandons the attempt to bootstrap, and releases the collected promises.
    fn release_promises(&mut self) {
        if self.bootstrap.promise_round.take().is_none() {
            return;
        }
        self.bootstrap.promise = None;
        for session in self.links.sessions() {
            self.post(session, &ControlMessage::Release);
        }
    }

    pub(super) fn handle_promise_request(&mut self, node: NodeId, session: NodeSession) {
        if self.group.is_some() || self.joining.is_some() {
            return self.greet(session);
        }
        if self.bootstrap.promise_round.is_some() && node < self.me.node {
            self.release_promises();
        }
        let holder = self.bootstrap.promise.as_ref().map(|(holder, _)| *holder);
        match holder.filter(|holder| *holder != node) {
            Some(holder) => self.post(session, &ControlMessage::Promised(holder)),
            None => {
                // Keep the address that this node keeps dialing, so that it notices when another node takes it over.
                let seed = self.seed_nodes().into_iter().find(|(_, who)| who.node == node).map(|(address, _)| address);
                let address = seed.or_else(|| self.links.get(session).map(Link::address));
                self.bootstrap.promise = Some((node, address));
                self.post(session, &ControlMessage::Promise);
            }
        }
    }

    pub(super) fn handle_promise(&mut self, node: NodeId) {
        if let Some(promise_round) = &mut self.bootstrap.promise_round {
            promise_round.promised.insert(node);
            self.count_promises();
        }
    }

    pub(super) fn handle_release(&mut self, node: NodeId) {
        if self.bootstrap.promise.as_ref().is_some_and(|(holder, _)| *holder == node) {
            self.bootstrap.promise = None;
        }
    }

    // Contact with other clusters.

    /// Describes this node's cluster to a linked node outside it. A node that is in no cluster requests or releases the
    /// peer's promise instead.
    pub(super) fn greet(&mut self, session: NodeSession) {
        if self.me.cluster.is_none() {
            // This repeats a release that may have been lost with an earlier link.
            let message =
                if self.bootstrap.promise_round.is_some() { ControlMessage::Ask } else { ControlMessage::Release };
            return self.post(session, &message);
        }
        let is_foreign = self.links.get(session).is_some_and(|link| link.cluster() != self.me.cluster);
        if is_foreign {
            let nodes = u32::try_from(self.members.iter().count()).unwrap_or(u32::MAX);
            let cluster = self.me.cluster.unwrap_or(0);
            let greeting = Greeting { cluster, nodes, channels: self.catalogue.data_count() };
            self.post(session, &ControlMessage::Greeting(greeting));
        }
    }

    fn greet_all(&mut self) {
        for session in self.links.sessions() {
            self.greet(session);
        }
    }

    /// Handles the greeting from a node of another cluster. This node may not be in a cluster yet.
    pub(super) fn handle_greeting(&mut self, session: NodeSession, greeting: &Greeting) {
        let Some(address) = self.links.get(session).map(|linked| linked.address()) else { return };
        if self.joining.is_some() || self.departures.is_leaving() || Some(greeting.cluster) == self.me.cluster {
            return;
        }
        let Some(own) = self.me.cluster else {
            self.release_promises();
            return self.start_join(address, None, false);
        };
        self.notify_if_recovered(session, greeting.cluster);
        let small = self.catalogue.data_count() == 0 && self.members.iter().all(|(node, _)| node == self.me.node);
        let theirs_small = greeting.channels == 0 && greeting.nodes <= 1;
        let both_have_data = self.catalogue.data_count() > 0 && greeting.channels > 0;
        if small && (!theirs_small || own > greeting.cluster) {
            if self.now >= self.next_join_attempt {
                self.start_join(address, None, false);
            }
        } else if !small && self.shares_domain_with(greeting.cluster) && self.should_merge_into(greeting) {
            self.start_merge(address);
        } else if !small && !theirs_small && (both_have_data || !self.config.seeds.is_empty()) {
            let apart = Some((greeting.cluster, address.clone(), self.now));
            let known = std::mem::replace(&mut self.bootstrap.apart, apart);
            if known.is_none_or(|(id, ..)| id != greeting.cluster) {
                self.output.push_back(Directive::Log(Event::ClustersApart { address: address.to_string() }));
            }
        }
    }

    // Probes of `WRS_DOMAIN`.

    /// Whether `cluster` recently responded at `WRS_DOMAIN`, which means that the two clusters should merge.
    fn shares_domain_with(&self, cluster: u64) -> bool {
        self.bootstrap.last_probed.is_some_and(|(id, at)| id == cluster && self.now.since(at) < OTHER_CLUSTER_TTL)
    }

    fn probe_for_clusters(&mut self) {
        if let Some(at) = self.bootstrap.next_probe
            && self.now >= at
            && self.joining.is_none()
        {
            let seeks = self.catalogue.data_count() == 0 || self.members.iter().count() <= 1;
            let every = if seeks { PROBE_INTERVAL } else { SLOW_PROBE_INTERVAL };
            let delay = self.bootstrap.startup_delay.take().filter(|delay| !delay.is_zero());
            // Add jitter. If all nodes probed in lockstep, a round-robin load balancer would route each one to the same
            // node every time, possibly to itself.
            let jitter = Duration::from_nanos(self.random.below(every.as_nanos() as u64));
            self.bootstrap.next_probe = Some(self.now + delay.unwrap_or(every / 2 + jitter));
            if delay.is_none() {
                self.output.push_back(Directive::Probe);
                // Greet the linked nodes again, because the clusters may have changed since the last greeting.
                self.greet_all();
            }
        }
        for address in std::mem::take(&mut self.bootstrap.discovered) {
            self.dial(&address, PROBE_INTERVAL / 2);
        }
        if self.bootstrap.apart.as_ref().is_some_and(|(cluster, address, at)| {
            self.now.since(*at) >= OTHER_CLUSTER_TTL || self.links.has_merged(address, *cluster, self.me.cluster)
        }) {
            self.bootstrap.apart = None;
        }
    }

    /// Completes a [`Directive::Probe`] with the body of `GET /cluster` at `WRS_DOMAIN`, or `None` if there was no valid
    /// response. The body has the cluster id in `data.cluster`, as sixteen hexadecimal digits, and the nodes with their
    /// addresses in `data.nodes`.
    pub(crate) fn probed(&mut self, now: Time, body: Option<Bytes>) {
        self.advance(now);
        let value = body.and_then(|body| serde_json::from_slice::<serde_json::Value>(&body).ok());
        let Some(value) = value else { return };
        let data = value.get("data");
        let cluster = data.and_then(|data| data.get("cluster")).and_then(serde_json::Value::as_str);
        let cluster = cluster.and_then(|text| u64::from_str_radix(text, 16).ok());
        let Some(cluster) = cluster.filter(|cluster| Some(*cluster) != self.me.cluster) else { return };
        self.bootstrap.last_probed = Some((cluster, now));
        let nodes = data.and_then(|data| data.get("nodes")).and_then(serde_json::Value::as_array);
        let address = |node: &serde_json::Value| NodeAddress::parse(node.get("address")?.as_str()?);
        let mut discovered: Vec<NodeAddress> =
            nodes.into_iter().flatten().filter_map(address).take(PROBED_NODES_MAX).collect();
        discovered.truncate(3);
        self.bootstrap.discovered = discovered;
        self.tick_soon();
    }
}
