//! The first and last phases of a run: forming the cluster, healing all faults, and checking the healed cluster.

use serde_json::Value;

use super::clients;
use super::data_directory::DiskHealth;
use super::flow::ReadSpeed;
use super::model::RequestKind;
use super::plan::{Forming, Plan};
use super::state::{Event, NodeStatus};
use super::world::World;
use crate::kit::client::Response;
use crate::sim::{MILLI, SECOND};

/// A node's view of its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterView {
    /// The leader's id, or an empty string if the node knows none.
    pub leader: String,
    /// The Raft term.
    pub term: u64,
    /// The members' ids, sorted.
    pub nodes: Vec<String>,
    /// Whether the node reports that it is ready.
    pub ready: bool,
}

impl ClusterView {
    /// Parses the response to `GET /cluster`.
    pub fn parse(response: &Response) -> Option<ClusterView> {
        let all: Value = serde_json::from_slice(&response.body).ok()?;
        let data = all.get("data")?;
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let mut nodes: Vec<String> =
            data.get("nodes")?.as_array()?.iter().filter_map(|node| node.get("id").map(text)).collect();
        nodes.sort();
        let leader = data.get("leader").filter(|leader| !leader.is_null()).map(text).unwrap_or_default();
        let ready = data.get("ready").and_then(Value::as_bool).unwrap_or_default();
        Some(ClusterView { leader, term: data.get("term").and_then(Value::as_u64).unwrap_or_default(), nodes, ready })
    }
}

impl World {
    /// Runs the simulation for `span` nanoseconds.
    pub fn run_for(&mut self, span: u64) {
        let until = self.state.now() + span;
        while !self.has_violation() && self.state.agenda.next_at().is_some_and(|at| at <= until) {
            self.step();
        }
        // Only events advance the clock, so schedule a harmless one at the end of the span.
        if !self.has_violation() && self.state.now() < until {
            self.state.agenda.at(until, Event::ResumeLinks);
            while !self.has_violation() && self.state.now() < until && self.step() {}
        }
    }

    /// Runs the simulation for a random, usually very short, time between two client actions.
    pub fn run_think_time(&mut self) {
        let pause = match self.state.random.below(12) {
            0 => self.state.random.below(700 * MILLI),
            1..=3 => self.state.random.below(30 * MILLI),
            _ => self.state.random.below(2 * MILLI),
        };
        self.run_for(pause);
    }

    /// Runs the simulation until `done` holds, for at most `span` nanoseconds. Returns whether it holds.
    pub fn run_until(&mut self, span: u64, mut done: impl FnMut(&World) -> bool) -> bool {
        let until = self.state.now() + span;
        while !self.has_violation() {
            if done(self) {
                return true;
            }
            if self.state.agenda.next_at().is_none_or(|at| at > until) || !self.step() {
                return done(self);
            }
        }
        false
    }

    /// Sends a request to a node and waits for the response.
    pub fn request_node(
        &mut self,
        slot: usize,
        method: &str,
        path: &str,
        request_kind: RequestKind,
    ) -> Option<Response> {
        let client_index = self.connect(slot, true)?;
        self.request(client_index, method, path, "", request_kind);
        let index = client_index;
        self.run_until(40 * SECOND, |world| {
            world.state.model.clients[index].response.is_some() || !world.state.model.clients[index].is_connected()
        });
        let response = self.state.model.clients[client_index].response.clone();
        if self.state.model.clients[client_index].is_connected() {
            self.state.disconnect(client_index);
        }
        response
    }

    /// Fetches a node's view of its cluster.
    pub fn view(&mut self, slot: usize) -> Option<ClusterView> {
        self.request_node(slot, "GET", "/cluster", RequestKind::Unchecked).as_ref().and_then(ClusterView::parse)
    }

    /// Checks that all running nodes are ready and agree on the leader, the term and the members.
    fn check_healthy(&mut self) -> Result<(), String> {
        let up = self.state.running_slots();
        let mut first: Option<(usize, ClusterView)> = None;
        for slot in up.clone() {
            let ready =
                self.request_node(slot, "GET", "/readyz", RequestKind::Unchecked).map(|response| response.status);
            if ready != Some(200) {
                return Err(format!("node {slot} is not ready ({ready:?})"));
            }
            // With seeds and before any fault, a ready node never leaves for another cluster, so all its shards must serve.
            if !self.formed && !matches!(self.state.plan.forming, Forming::Domain | Forming::ByHand) {
                self.check_all_shards_serve(slot);
            }
            let Some(view) = self.view(slot) else {
                return Err(format!("node {slot} did not respond to GET /cluster"));
            };
            if view.leader.is_empty() {
                return Err(format!("node {slot} has no leader"));
            }
            if view.nodes.len() < up.len() {
                return Err(format!("node {slot} lists only {} of {} nodes", view.nodes.len(), up.len()));
            }
            match &first {
                None => first = Some((slot, view)),
                Some((_, other)) if *other == view => {}
                Some((first_slot, other)) => {
                    return Err(format!(
                        "nodes disagree: node {first_slot} reports {other:?}, and node {slot} reports {view:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Invariant: a ready node serves on every shard, unless that shard's lease has expired. A renewal reaches the shards one by
    /// one, and a shard must refuse requests until it has it.
    fn check_all_shards_serve(&mut self, slot: usize) {
        let started_at = self.state.now();
        let client_indices: Vec<usize> =
            (0..self.state.nodes[slot].workers.len()).filter_map(|shard| self.connect_at(slot, shard, true)).collect();
        for client_index in &client_indices {
            self.request(*client_index, "GET", "/channels?limit=1", "", RequestKind::Unchecked);
        }
        for (shard, client_index) in client_indices.into_iter().enumerate() {
            self.run_until(5 * SECOND, |world| world.state.model.clients[client_index].response.is_some());
            let status = self.state.model.clients[client_index].response.as_ref().map(|response| response.status);
            let worker = &self.state.nodes[slot].workers[shard];
            let had_expired = worker.late_renewal_at >= started_at
                || worker.lease.is_some_and(|end| end <= self.state.local_time(slot));
            // Permitted by docs/spec/cluster.md#when-the-network-fails: 503 while a node has not heard from its leader.
            let is_valid = status == Some(200) || status == Some(503) && had_expired;
            if !is_valid && !self.has_violation() {
                let reason = format!("node {slot} is ready, but its shard {shard} responded with {status:?}");
                self.state.model.record_violation(reason);
            }
            self.state.disconnect(client_index);
        }
    }

    /// Waits until all running nodes are ready and agree, for at most `within` nanoseconds.
    pub(super) fn wait_until_healthy(&mut self, within: u64) -> Result<(), String> {
        let until = self.state.now() + within;
        loop {
            let result = self.check_healthy();
            if result.is_ok() || self.has_violation() {
                return result;
            }
            if self.state.now() > until {
                return result.map_err(|reason| format!("after {} s: {reason}", within / SECOND));
            }
            if self.state.plan.forming == Forming::ByHand {
                self.join_manually();
            }
            self.run_for(300 * MILLI);
        }
    }

    /// Acts as an operator who joins each isolated node to the largest cluster.
    pub fn join_manually(&mut self) {
        let up = self.state.running_slots();
        let mut sizes = Vec::new();
        for slot in up {
            sizes.push((self.view(slot).map_or(0, |view| view.nodes.len()), slot));
        }
        // If all nodes are isolated again, join one that has channels, because it would refuse to give them up.
        let are_isolated = self.formed && sizes.iter().all(|(size, _)| *size <= 1);
        let holder = sizes.iter().map(|(_, slot)| *slot).find(|slot| are_isolated && self.has_channels(*slot));
        let largest = sizes.iter().copied().max_by_key(|(size, slot)| (*size, usize::MAX - slot));
        let Some(target) = holder.or(largest.map(|(_, slot)| slot)) else { return };
        for (size, slot) in sizes {
            if slot != target && size <= 1 {
                self.request_cluster_join(slot, target);
            }
        }
    }

    fn has_channels(&mut self, slot: usize) -> bool {
        let list = self.request_node(slot, "GET", "/channels?limit=1", RequestKind::Unchecked);
        list.is_some_and(|response| response.status == 200 && response.body.windows(5).any(|part| part == b"\"id\":"))
    }

    fn request_cluster_join(&mut self, slot: usize, target: usize) {
        if let Some(client_index) = self.connect(slot, true) {
            let path = format!("/cluster/join/{}", Plan::address(target));
            self.request(client_index, "POST", &path, "", RequestKind::Unchecked);
        }
    }

    /// Starts the nodes and waits until they form one cluster.
    pub fn form_cluster(&mut self) {
        let bound = 30 * SECOND + 10 * self.state.plan.config.election_timeout_max.as_nanos() as u64;
        // Nodes that start together may first form several clusters. Merging them is slow, because each node polls until the load
        // balancer routes it to the other cluster.
        let domain = self.state.plan.forming == Forming::Domain;
        let at_once = domain && self.state.random.coin();
        let bound = if domain { 4 * bound } else { bound };
        for slot in 0..self.state.plan.nodes {
            let after = self.state.random.below(300 * MILLI);
            self.state.agenda.after(after, Event::Start { slot });
            if domain && !at_once {
                self.run_for(310 * MILLI);
                if let Err(reason) = self.wait_until_healthy(bound) {
                    return self
                        .state
                        .model
                        .record_violation(format!("node {slot} did not join the cluster: {reason}"));
                }
            }
        }
        self.run_for(310 * MILLI);
        if let Err(reason) = self.wait_until_healthy(bound) {
            self.state.model.record_violation(format!("the nodes did not form a cluster: {reason}"));
        }
        self.formed = true;
        for slot in 0..self.state.plan.nodes {
            self.accepts_clients[slot] = true;
            self.has_joined[slot] = true;
        }
    }

    /// Checks whether a started node has joined the cluster, and if so lets clients use it.
    pub fn check_joined(&mut self, slot: usize, pid: u64) {
        if !self.state.is_up(slot)
            || self.state.nodes[slot].pid != pid
            || self.accepts_clients[slot]
            || self.is_random_phase_over
        {
            return;
        }
        let seeds = matches!(self.state.plan.forming, Forming::Seeds | Forming::Dns);
        if seeds || !self.state.plan.memory && self.has_joined[slot] {
            self.accepts_clients[slot] = true;
            return;
        }
        self.state.agenda.after(700 * MILLI, Event::CheckJoined { slot, pid });
        if self.state.nodes[slot].paused_until.is_some() {
            return;
        }
        // The response to the previous check's request.
        let previous_check = self.join_checks[slot].take();
        let view = previous_check.and_then(|client_index| {
            self.state.model.clients[client_index].response.as_ref().and_then(ClusterView::parse)
        });
        // A member that is not ready may have a shard that still responds for the node's previous cluster.
        let found = view.as_ref().is_some_and(|view| view.nodes.len() > 1);
        if view.is_some_and(|view| found && view.ready) || self.state.running_slots().len() == 1 {
            self.accepts_clients[slot] = true;
            self.has_joined[slot] = true;
            return;
        }
        if !found
            && self.state.plan.forming == Forming::ByHand
            && let Some(target) =
                (0..self.accepts_clients.len()).find(|other| self.accepts_clients[*other] && *other != slot)
        {
            self.request_cluster_join(slot, target);
        }
        if let Some(client_index) = self.connect(slot, true) {
            self.request(client_index, "GET", "/cluster", "", RequestKind::Unchecked);
            self.join_checks[slot] = Some(client_index);
        }
    }

    /// Stops the random phase, heals all faults and restarts the nodes. One node may stay down if the cluster can spare it.
    pub fn heal(&mut self) {
        self.is_random_phase_over = true;
        self.state.model.healthy_since = None;
        let now = self.state.now();
        self.state.print_trace(|| "everything heals".to_owned());
        self.state.network.heal();
        self.state.resume_stalled_connections();
        self.state.refuse_until = 0;
        for slot in 0..self.state.nodes.len() {
            if self.state.nodes[slot].paused_until.is_some() {
                self.state.nodes[slot].paused_until = Some(now);
                let pid = self.state.nodes[slot].pid;
                self.state.agenda.at(now, Event::Resume { slot, pid });
            }
        }
        // A stalled link delivers in order, so it is not healed until its delayed data has arrived.
        self.run_for(self.state.network.newest_arrival().saturating_sub(now));
        let timeout = self.state.plan.config.drain_timeout.as_nanos() as u64 + 4 * SECOND;
        let stopped =
            |world: &World| {
                world.state.nodes.iter().all(|node| {
                    node.status != NodeStatus::Up || !node.draining || world.has_unnoticed_disk_failure(node)
                })
            };
        if !self.run_until(timeout, stopped) && !self.has_violation() {
            let slow: Vec<usize> =
                self.state.running_slots().into_iter().filter(|slot| self.state.nodes[*slot].draining).collect();
            self.state.model.record_violation(format!("nodes {slow:?} did not exit within the drain timeout"));
        }
        let stalled_until = self
            .state
            .nodes
            .iter()
            .flat_map(|node| &node.workers)
            .map(|worker| worker.stalled_until)
            .max()
            .unwrap_or(0);
        self.run_for(stalled_until.saturating_sub(self.state.now()));
        let spare = self.state.plan.memory && !self.state.model.is_state_lost && self.state.random.below(3) == 0;
        let known = self.state.nodes.iter().filter(|node| node.status != NodeStatus::NeverStarted).count();
        let mut may_stay_down = spare && known >= 3;
        if self.state.plan.forming == Forming::Domain {
            drop(self.wait_until_healthy(self.convergence_timeout() / 3));
        }
        // Nodes that have not found a cluster start last. Otherwise a restarted node could join one of them instead of the main
        // cluster.
        let discovering = self.discovering_nodes();
        for slot in &discovering {
            self.stop(*slot, false, false);
        }
        let known = (0..self.state.nodes.len()).filter(|slot| !discovering.contains(slot));
        for slot in known.chain(discovering.iter().copied()) {
            self.heal_disk(slot);
            self.state.nodes[slot].draining &= self.state.is_up(slot) && self.state.nodes[slot].failed.is_some();
            if self.state.nodes[slot].status == NodeStatus::Down {
                if std::mem::take(&mut may_stay_down) {
                    self.stays_down = Some(slot);
                    continue;
                }
                self.start(slot);
                if self.state.plan.forming == Forming::Domain {
                    // `check_healed_cluster` checks the result again once all nodes are running.
                    drop(self.wait_until_healthy(self.convergence_timeout() / 3));
                }
            }
        }
    }

    /// The nodes that are looking for a cluster behind the load balancer and are still alone.
    fn discovering_nodes(&mut self) -> Vec<usize> {
        if self.state.plan.forming != Forming::Domain {
            return Vec::new();
        }
        let mut up = self.state.running_slots();
        up.retain(|slot| {
            let node = &self.state.nodes[*slot];
            let is_discovering = !self.accepts_clients[*slot] && !node.draining && node.failed.is_none();
            is_discovering && self.view(*slot).is_some_and(|view| view.nodes.len() <= 1)
        });
        up
    }

    /// The time within which a healed cluster must converge.
    pub(super) fn convergence_timeout(&self) -> u64 {
        40 * SECOND + 15 * self.state.plan.config.election_timeout_max.as_nanos() as u64
    }

    /// Whether a node has not noticed that its disk is broken, because it has not written to it since.
    fn has_unnoticed_disk_failure(&self, node: &super::state::Node) -> bool {
        node.directory.as_ref().is_some_and(|directory| directory.health == DiskHealth::Breaks) && node.failed.is_none()
    }

    /// Checks the invariants of the healed cluster.
    pub fn check_healed_cluster(&mut self) {
        // A node correctly withdraws if a sync takes more than a third of an election timeout, so healed disks must be faster.
        // Permitted by docs/disks.md#disk-failures: a cluster continues without a node whose disk is unresponsive.
        let sync_max = self.state.plan.config.election_timeout_min.as_nanos() as u64 / 3;
        for directory in self.state.nodes.iter_mut().filter_map(|node| node.directory.as_mut()) {
            directory.sync_max = sync_max;
        }
        if let Err(reason) = self.wait_until_healthy(self.convergence_timeout()) {
            return self.state.model.record_violation(format!("the cluster did not recover: {reason}"));
        }
        for slot in self.state.running_slots() {
            self.accepts_clients[slot] = true;
            self.has_joined[slot] = true;
        }
        self.state.burst.is_disabled = true;
        // Let pending work finish: old node sessions, queued round-robin assignments and slow readers.
        self.run_for(3 * SECOND + 3 * self.state.plan.config.election_timeout_max.as_nanos() as u64);
        let slow = self.state.model.clients.iter().any(|client| client.is_connected() && !client.is_prompt());
        for client in &mut self.state.model.clients {
            client.reading = ReadSpeed::Prompt;
            self.state.connections[client.conn_index].pipes[1].window = clients::WINDOW_PROMPT;
        }
        self.run_for(if slow { 6 * SECOND } else { SECOND });
        self.change_membership_under_load();
        self.state.model.quiescent_times.push(self.state.now());
        self.state.model.healthy_since = Some(self.state.now());
        let checks = [
            World::check_catalogues,
            World::check_all_responded,
            World::check_client_counts,
            super::probes::run_all,
            World::check_expirations,
            World::check_single_session,
        ];
        for check in checks {
            if self.has_violation() {
                return;
            }
            check(self);
        }
    }

    /// The ids of the channels that a node lists.
    pub fn list_channels(&mut self, slot: usize) -> Option<Vec<String>> {
        let Some(response) = self.request_node(slot, "GET", "/channels", RequestKind::List) else {
            self.state.model.record_violation(format!("node {slot} did not respond to GET /channels"));
            return None;
        };
        if response.status != 200 {
            self.state
                .model
                .record_violation(format!("node {slot} responded to GET /channels with {}", response.status));
            return None;
        }
        let Ok(all) = serde_json::from_slice::<Value>(&response.body) else {
            self.state.model.record_violation(format!(
                "node {slot} returned a channel list that is not JSON: {}",
                response.body.escape_ascii()
            ));
            return None;
        };
        let list = all.get("data").and_then(Value::as_array).cloned().unwrap_or_default();
        Some(list.iter().filter_map(|channel| Some(channel.get("id")?.as_str()?.to_owned())).collect())
    }

    /// Invariant: all nodes list the same channels, apart from those that may expire meanwhile. No confirmed channel is missing,
    /// no deleted one is back, and none exists that no client requested.
    fn check_catalogues(&mut self) {
        let mut first: Option<Vec<String>> = None;
        for slot in self.state.running_slots() {
            let Some(ids) = self.list_channels(slot) else { return };
            for (channel_index, channel) in self.state.model.channels.iter().enumerate() {
                let is_listed = ids.contains(&channel.id);
                if self.state.model.must_exist(channel_index) && !is_listed {
                    return self
                        .state
                        .model
                        .record_violation(format!("confirmed channel {channel_index} is missing on node {slot}"));
                }
                if is_listed && channel.deleted_at.is_some() && !channel.is_uncertain {
                    return self
                        .state
                        .model
                        .record_violation(format!("deleted channel {channel_index} has reappeared on node {slot}"));
                }
            }
            let is_unknown = |id: &&String| !self.state.model.channels.iter().any(|channel| channel.id == **id);
            let unknown_count = ids.iter().filter(is_unknown).count() as u64;
            // Permitted by docs/errors.md#status-codes: a creation with an unknown outcome may have happened.
            if unknown_count > self.state.model.unknown_creations() && !self.state.model.is_state_lost {
                return self
                    .state
                    .model
                    .record_violation(format!("node {slot} has {unknown_count} channels that no client created"));
            }
            // Permitted by docs/expiry.md#when-channels-expire: a channel can expire between two lists.
            let may_expire = |id: &String| self.state.model.channels.iter().any(|c| c.id == *id && c.can_expire());
            let permanent: Vec<String> = ids.iter().filter(|id| !may_expire(id)).cloned().collect();
            match &first {
                None => first = Some(permanent),
                Some(other) if *other == permanent => {}
                Some(other) => {
                    let description =
                        format!("catalogues differ: node {slot} lists {permanent:?}, and another node lists {other:?}");
                    return self.state.model.record_violation(description);
                }
            }
        }
        let deleted = self
            .state
            .model
            .channels
            .iter()
            .filter(|c| c.deleted_at.is_some() && !c.is_uncertain)
            .map(|c| c.id.clone());
        let deleted: std::collections::BTreeSet<String> = deleted.collect();
        let reappeared = first.unwrap_or_default().into_iter().find(|id| deleted.contains(id));
        if let Some(id) = reappeared {
            self.state.model.record_violation(format!("deleted channel {id} has reappeared"));
        }
    }

    /// Invariant: every request has a response, unless its connection has ended.
    fn check_all_responded(&mut self) {
        let is_waiting = |client: &super::model::Client| {
            client.is_connected() && client.pending_requests.iter().any(|request| request.received_at.is_some())
        };
        if let Some(client_index) = self.state.model.clients.iter().position(is_waiting) {
            let client = &self.state.model.clients[client_index];
            let description = format!(
                "client {client_index} on node {} still has no response to {:?}",
                client.slot, client.pending_requests
            );
            self.state.model.record_violation(description);
        }
    }

    /// Invariant: no node lists a channel that should have expired long ago.
    fn check_expirations(&mut self) {
        // Permitted by docs/spec/expiry.md#during-an-expiry: a channel can briefly outlive its timeout.
        let grace = 5 * SECOND + 2 * self.state.plan.config.election_timeout_max.as_nanos() as u64;
        let started = self.state.nodes.iter().map(|node| node.started_at).max().unwrap_or(0);
        let now = self.state.now();
        // Permitted by docs/spec/expiry.md#expiry-after-a-failure: countdowns start again when a node leaves or returns.
        let since = self.state.last_fault_at.max(started).max(self.state.model.membership_changed_at);
        let is_overdue = |channel: &super::model::Channel| {
            let idle =
                now.saturating_sub(channel.last_active_at.max(channel.created_at.time).max(since) + grace) / MILLI;
            channel.can_expire() && channel.timeout.is_some_and(|timeout| timeout < idle)
        };
        let overdue: Vec<usize> = (0..self.state.model.channels.len())
            .filter(|channel_index| is_overdue(&self.state.model.channels[*channel_index]))
            .collect();
        if overdue.is_empty() {
            return;
        }
        for slot in self.state.running_slots() {
            let Some(ids) = self.list_channels(slot) else { return };
            if let Some(channel_index) =
                overdue.iter().find(|channel_index| ids.contains(&self.state.model.channels[**channel_index].id))
            {
                return self
                    .state
                    .model
                    .record_violation(format!("channel {channel_index} should have expired on node {slot}"));
            }
        }
    }

    /// Invariant: every node reports the exact number of clients of each channel.
    fn check_client_counts(&mut self) {
        for channel_index in 0..self.state.model.channels.len() {
            let channel = &self.state.model.channels[channel_index];
            if !self.state.model.certainly_exists(channel_index) {
                continue;
            }
            let id = channel.id.clone();
            for slot in self.state.running_slots() {
                let clients = self.state.model.subscriber_count(channel_index) as i64;
                let response =
                    self.request_node(slot, "GET", &format!("/channels/{id}"), RequestKind::Get(channel_index));
                let reported = response.as_ref().and_then(|response| response.number("clients"));
                if reported != Some(clients) && !self.has_violation() {
                    let description =
                        format!("channel {channel_index} has {clients} clients, but node {slot} reports {reported:?}");
                    return self.state.model.record_violation(description);
                }
            }
        }
    }

    /// Invariant: all clients of a node belong to one node session, because those of earlier sessions were closed.
    fn check_single_session(&mut self) {
        for slot in self.state.running_slots() {
            let sessions: std::collections::BTreeSet<&str> = self
                .state
                .model
                .clients
                .iter()
                .filter(|client| client.slot == slot && client.is_subscribed())
                .filter_map(|client| client.id.get(..16))
                .collect();
            if sessions.len() > 1 {
                let description = format!("node {slot} has clients of several node sessions: {sessions:?}");
                return self.state.model.record_violation(description);
            }
        }
    }
}
