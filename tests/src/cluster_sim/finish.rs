//! The first and last phases of a run: forming the cluster, healing all faults, and checking the healed cluster.

use serde_json::Value;

use super::flow::Reading;
use super::model::Want;
use super::plan::{Forming, Plan};
use super::program;
use super::state::{Event, Life};
use super::store::Mood;
use super::world::World;
use crate::kit::client::Response;
use crate::sim::{MILLI, SECOND};

/// A node's view of its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct View {
    /// The leader's id, or an empty string if the node knows none.
    pub leader: String,
    /// The Raft term.
    pub term: u64,
    /// The members' ids, sorted.
    pub nodes: Vec<String>,
    /// Whether the node reports that it is ready.
    pub ready: bool,
}

impl View {
    /// Parses the response to `GET /cluster`.
    pub fn of(response: &Response) -> Option<View> {
        let all: Value = serde_json::from_slice(&response.body).ok()?;
        let data = all.get("data")?;
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let mut nodes: Vec<String> =
            data.get("nodes")?.as_array()?.iter().filter_map(|node| node.get("id").map(text)).collect();
        nodes.sort();
        let leader = data.get("leader").filter(|leader| !leader.is_null()).map(text).unwrap_or_default();
        let ready = data.get("ready").and_then(Value::as_bool).unwrap_or_default();
        Some(View { leader, term: data.get("term").and_then(Value::as_u64).unwrap_or_default(), nodes, ready })
    }
}

impl World {
    /// Runs the simulation for `span` nanoseconds.
    pub fn pass(&mut self, span: u64) {
        let until = self.state.now() + span;
        while !self.is_broken() && self.state.agenda.next_at().is_some_and(|at| at <= until) {
            self.step();
        }
        // Only events advance the clock, so schedule a harmless one at the end of the span.
        if !self.is_broken() && self.state.now() < until {
            self.state.agenda.at(until, Event::Unclog);
            while !self.is_broken() && self.state.now() < until && self.step() {}
        }
    }

    /// Runs the simulation for a random, usually very short, time between two client actions.
    pub fn take_breath(&mut self) {
        let pause = match self.state.random.below(12) {
            0 => self.state.random.below(700 * MILLI),
            1..=3 => self.state.random.below(30 * MILLI),
            _ => self.state.random.below(2 * MILLI),
        };
        self.pass(pause);
    }

    /// Runs the simulation until `done` holds, for at most `span` nanoseconds. Returns whether it holds.
    pub fn pass_until(&mut self, span: u64, mut done: impl FnMut(&World) -> bool) -> bool {
        let until = self.state.now() + span;
        while !self.is_broken() {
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
    pub fn ask_node(&mut self, slot: usize, method: &str, path: &str, want: Want) -> Option<Response> {
        let number = self.connect(slot, true)?;
        self.request(number, method, path, "", want);
        let at = number;
        self.pass_until(40 * SECOND, |world| {
            world.state.model.clients[at].answer.is_some() || !world.state.model.clients[at].lasts()
        });
        let answer = self.state.model.clients[number].answer.clone();
        if self.state.model.clients[number].lasts() {
            self.state.hang_up(number);
        }
        answer
    }

    /// Fetches a node's view of its cluster.
    pub fn view(&mut self, slot: usize) -> Option<View> {
        self.ask_node(slot, "GET", "/cluster", Want::Anything).as_ref().and_then(View::of)
    }

    /// Checks that all running nodes are ready and agree on the leader, the term and the members.
    fn is_whole(&mut self) -> Result<(), String> {
        let up = self.state.up();
        let mut first: Option<(usize, View)> = None;
        for slot in up.clone() {
            let ready = self.ask_node(slot, "GET", "/readyz", Want::Anything).map(|answer| answer.status);
            if ready != Some(200) {
                return Err(format!("node {slot} is not ready ({ready:?})"));
            }
            // With seeds and before any fault, a ready node never leaves for another cluster, so all its shards must serve.
            if !self.formed && !matches!(self.state.plan.forming, Forming::Domain | Forming::ByHand) {
                self.knock_at_all_shards(slot);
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
                Some((at, other)) => {
                    return Err(format!(
                        "nodes disagree: node {at} reports {other:?}, and node {slot} reports {view:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Invariant: a ready node serves on every shard, unless that shard's lease has expired. A renewal reaches the shards one by
    /// one, and a shard must refuse requests until it has it.
    fn knock_at_all_shards(&mut self, slot: usize) {
        let began = self.state.now();
        let asked: Vec<usize> =
            (0..self.state.nodes[slot].desks.len()).filter_map(|shard| self.connect_at(slot, shard, true)).collect();
        for number in &asked {
            self.request(*number, "GET", "/channels?limit=1", "", Want::Anything);
        }
        for (shard, number) in asked.into_iter().enumerate() {
            self.pass_until(5 * SECOND, |world| world.state.model.clients[number].answer.is_some());
            let status = self.state.model.clients[number].answer.as_ref().map(|answer| answer.status);
            let desk = &self.state.nodes[slot].desks[shard];
            let had_expired = desk.renewed_late >= began || desk.lease.is_some_and(|end| end <= self.state.local(slot));
            let is_right = status == Some(200) || status == Some(503) && had_expired;
            if !is_right && !self.is_broken() {
                let why = format!("node {slot} is ready, but its shard {shard} responded with {status:?}");
                self.state.model.break_off(why);
            }
            self.state.hang_up(number);
        }
    }

    /// Waits until all running nodes are ready and agree, for at most `within` nanoseconds.
    pub(super) fn become_whole(&mut self, within: u64) -> Result<(), String> {
        let until = self.state.now() + within;
        loop {
            let told = self.is_whole();
            if told.is_ok() || self.is_broken() {
                return told;
            }
            if self.state.now() > until {
                return told.map_err(|why| format!("after {} s: {why}", within / SECOND));
            }
            if self.state.plan.forming == Forming::ByHand {
                self.join_by_hand();
            }
            self.pass(300 * MILLI);
        }
    }

    /// Acts as an operator who joins each isolated node to the largest cluster.
    pub fn join_by_hand(&mut self) {
        let up = self.state.up();
        let mut sizes = Vec::new();
        for slot in up {
            sizes.push((self.view(slot).map_or(0, |view| view.nodes.len()), slot));
        }
        // If all nodes are isolated again, join one that has channels, because it would refuse to give them up.
        let apart = self.formed && sizes.iter().all(|(size, _)| *size <= 1);
        let holder = sizes.iter().map(|(_, slot)| *slot).find(|slot| apart && self.has_channels(*slot));
        let largest = sizes.iter().copied().max_by_key(|(size, slot)| (*size, usize::MAX - slot));
        let Some(first) = holder.or(largest.map(|(_, slot)| slot)) else { return };
        for (size, slot) in sizes {
            if slot != first && size <= 1 {
                self.ask_to_join(slot, first);
            }
        }
    }

    fn has_channels(&mut self, slot: usize) -> bool {
        let list = self.ask_node(slot, "GET", "/channels?limit=1", Want::Anything);
        list.is_some_and(|answer| answer.status == 200 && answer.body.windows(5).any(|part| part == b"\"id\":"))
    }

    fn ask_to_join(&mut self, slot: usize, first: usize) {
        if let Some(number) = self.connect(slot, true) {
            let path = format!("/cluster/join/{}", Plan::address(first));
            self.request(number, "POST", &path, "", Want::Anything);
        }
    }

    /// Starts the nodes and waits until they form one cluster.
    pub fn form(&mut self) {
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
                self.pass(310 * MILLI);
                if let Err(why) = self.become_whole(bound) {
                    return self.state.model.break_off(format!("node {slot} did not join the cluster: {why}"));
                }
            }
        }
        self.pass(310 * MILLI);
        if let Err(why) = self.become_whole(bound) {
            self.state.model.break_off(format!("the nodes did not form a cluster: {why}"));
        }
        self.formed = true;
        for slot in 0..self.state.plan.nodes {
            self.open[slot] = true;
            self.belongs[slot] = true;
        }
    }

    /// Checks whether a started node has joined the cluster, and if so lets clients use it.
    pub fn look_at(&mut self, slot: usize, run: u64) {
        if !self.state.is_up(slot) || self.state.nodes[slot].run != run || self.open[slot] || self.quiet {
            return;
        }
        let seeds = matches!(self.state.plan.forming, Forming::Seeds | Forming::Dns);
        if seeds || !self.state.plan.memory && self.belongs[slot] {
            self.open[slot] = true;
            return;
        }
        self.state.agenda.after(700 * MILLI, Event::Look { slot, run });
        if self.state.nodes[slot].paused.is_some() {
            return;
        }
        // The response to the previous check's request.
        let asked = self.looks[slot].take();
        let view = asked.and_then(|number| self.state.model.clients[number].answer.as_ref().and_then(View::of));
        // A member that is not ready may have a shard that still responds for the node's previous cluster.
        let found = view.as_ref().is_some_and(|view| view.nodes.len() > 1);
        if view.is_some_and(|view| found && view.ready) || self.state.up().len() == 1 {
            self.open[slot] = true;
            self.belongs[slot] = true;
            return;
        }
        if !found
            && self.state.plan.forming == Forming::ByHand
            && let Some(first) = (0..self.open.len()).find(|other| self.open[*other] && *other != slot)
        {
            self.ask_to_join(slot, first);
        }
        if let Some(number) = self.connect(slot, true) {
            self.request(number, "GET", "/cluster", "", Want::Anything);
            self.looks[slot] = Some(number);
        }
    }

    /// Stops the random phase, heals all faults and restarts the nodes. One node may stay down if the cluster can spare it.
    pub fn heal(&mut self) {
        self.quiet = true;
        let now = self.state.now();
        self.state.say(|| "everything heals".to_owned());
        self.state.network.mend();
        self.state.release();
        self.state.refuse_until = 0;
        for slot in 0..self.state.nodes.len() {
            if self.state.nodes[slot].paused.is_some() {
                self.state.nodes[slot].paused = Some(now);
                let run = self.state.nodes[slot].run;
                self.state.agenda.at(now, Event::Resume { slot, run });
            }
        }
        // A stalled link delivers in order, so it is not healed until its delayed data has arrived.
        self.pass(self.state.network.newest_arrival().saturating_sub(now));
        let timeout = self.state.plan.config.drain_timeout.as_nanos() as u64 + 4 * SECOND;
        let stopped = |world: &World| {
            world.state.nodes.iter().all(|node| node.life != Life::Up || !node.draining || world.has_room(node))
        };
        if !self.pass_until(timeout, stopped) && !self.is_broken() {
            let slow: Vec<usize> =
                self.state.up().into_iter().filter(|slot| self.state.nodes[*slot].draining).collect();
            self.state.model.break_off(format!("nodes {slow:?} did not exit within the drain timeout"));
        }
        let hangs = self.state.nodes.iter().flat_map(|node| &node.desks).map(|desk| desk.late_until).max().unwrap_or(0);
        self.pass(hangs.saturating_sub(self.state.now()));
        let spare = self.state.plan.memory && !self.state.model.loss && self.state.random.below(3) == 0;
        let known = self.state.nodes.iter().filter(|node| node.life != Life::Never).count();
        let mut may_stay = spare && known >= 3;
        if self.state.plan.forming == Forming::Domain {
            drop(self.become_whole(self.patience() / 3));
        }
        // Nodes that have not found a cluster start last. Otherwise a restarted node could join one of them instead of the main
        // cluster.
        let lone = self.seekers();
        for slot in &lone {
            self.stop(*slot, false, false);
        }
        let known = (0..self.state.nodes.len()).filter(|slot| !lone.contains(slot));
        for slot in known.chain(lone.iter().copied()) {
            self.mend_disk(slot);
            self.state.nodes[slot].draining &= self.state.is_up(slot) && self.state.nodes[slot].failed.is_some();
            if self.state.nodes[slot].life == Life::Down {
                if std::mem::take(&mut may_stay) {
                    self.stays_away = Some(slot);
                    continue;
                }
                self.start(slot);
                if self.state.plan.forming == Forming::Domain {
                    // `check_healed_cluster` checks the result again once all nodes are running.
                    drop(self.become_whole(self.patience() / 3));
                }
            }
        }
    }

    /// The nodes that are looking for a cluster behind the load balancer and are still alone.
    fn seekers(&mut self) -> Vec<usize> {
        if self.state.plan.forming != Forming::Domain {
            return Vec::new();
        }
        let mut up = self.state.up();
        up.retain(|slot| {
            let node = &self.state.nodes[*slot];
            let seeks = !self.open[*slot] && !node.draining && node.failed.is_none();
            seeks && self.view(*slot).is_some_and(|view| view.nodes.len() <= 1)
        });
        up
    }

    /// The time within which a healed cluster must converge.
    pub(super) fn patience(&self) -> u64 {
        40 * SECOND + 15 * self.state.plan.config.election_timeout_max.as_nanos() as u64
    }

    /// Whether a node has not noticed that its disk is broken, because it has not written to it since.
    fn has_room(&self, node: &super::state::Node) -> bool {
        node.directory.as_ref().is_some_and(|directory| directory.mood == Mood::Breaks) && node.failed.is_none()
    }

    /// Checks the invariants of the healed cluster.
    pub fn prove(&mut self) {
        // A node correctly withdraws if a sync takes more than a third of an election timeout, so healed disks must be faster.
        let sync_max = self.state.plan.config.election_timeout_min.as_nanos() as u64 / 3;
        for directory in self.state.nodes.iter_mut().filter_map(|node| node.directory.as_mut()) {
            directory.sync_max = sync_max;
        }
        if let Err(why) = self.become_whole(self.patience()) {
            return self.state.model.break_off(format!("the cluster did not recover: {why}"));
        }
        for slot in self.state.up() {
            self.open[slot] = true;
            self.belongs[slot] = true;
        }
        self.state.rush.over = true;
        // Let pending work finish: old node sessions, queued round-robin assignments and slow readers.
        self.pass(3 * SECOND + 3 * self.state.plan.config.election_timeout_max.as_nanos() as u64);
        let slow = self.state.model.clients.iter().any(|client| client.lasts() && !client.is_prompt());
        for client in &mut self.state.model.clients {
            client.reading = Reading::Prompt;
            self.state.wires[client.wire].pipes[1].window = program::WINDOW_PROMPT;
        }
        self.pass(if slow { 6 * SECOND } else { SECOND });
        self.cross();
        self.state.model.settled.push(self.state.now());
        self.state.model.calm = Some(self.state.now());
        let checks = [
            World::check_catalogues,
            World::check_answers,
            World::check_counts,
            super::probes::all,
            World::check_times,
            World::check_lives,
        ];
        for check in checks {
            if self.is_broken() {
                return;
            }
            check(self);
        }
    }

    /// The ids of the channels that a node lists.
    pub fn list(&mut self, slot: usize) -> Option<Vec<String>> {
        let Some(answer) = self.ask_node(slot, "GET", "/channels", Want::List) else {
            self.state.model.break_off(format!("node {slot} did not respond to GET /channels"));
            return None;
        };
        if answer.status != 200 {
            self.state.model.break_off(format!("node {slot} responded to GET /channels with {}", answer.status));
            return None;
        }
        let Ok(all) = serde_json::from_slice::<Value>(&answer.body) else {
            self.state.model.break_off(format!(
                "node {slot} returned a channel list that is not JSON: {}",
                answer.body.escape_ascii()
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
        for slot in self.state.up() {
            let Some(ids) = self.list(slot) else { return };
            for (at, channel) in self.state.model.channels.iter().enumerate() {
                let there = ids.contains(&channel.id);
                if self.state.model.is_sure(at) && !there {
                    return self.state.model.break_off(format!("confirmed channel {at} is missing on node {slot}"));
                }
                if there && channel.gone.is_some() && !channel.vague {
                    return self.state.model.break_off(format!("deleted channel {at} has reappeared on node {slot}"));
                }
            }
            let known = |id: &&String| !self.state.model.channels.iter().any(|channel| channel.id == **id);
            let strangers = ids.iter().filter(known).count() as u64;
            if strangers > self.state.model.unknown_creations() && !self.state.model.loss {
                return self
                    .state
                    .model
                    .break_off(format!("node {slot} has {strangers} channels that no client created"));
            }
            let mortal = |id: &String| self.state.model.channels.iter().any(|c| c.id == *id && c.is_mortal());
            let lasting: Vec<String> = ids.iter().filter(|id| !mortal(id)).cloned().collect();
            match &first {
                None => first = Some(lasting),
                Some(other) if *other == lasting => {}
                Some(other) => {
                    let what =
                        format!("catalogues differ: node {slot} lists {lasting:?}, and another node lists {other:?}");
                    return self.state.model.break_off(what);
                }
            }
        }
        let gone = self.state.model.channels.iter().filter(|c| c.gone.is_some() && !c.vague).map(|c| c.id.clone());
        let gone: std::collections::BTreeSet<String> = gone.collect();
        let back = first.unwrap_or_default().into_iter().find(|id| gone.contains(id));
        if let Some(id) = back {
            self.state.model.break_off(format!("deleted channel {id} has reappeared"));
        }
    }

    /// Invariant: every request has a response, unless its connection has ended.
    fn check_answers(&mut self) {
        let waits =
            |client: &super::model::Client| client.lasts() && client.asked.iter().any(|asked| asked.since.is_some());
        if let Some(number) = self.state.model.clients.iter().position(waits) {
            let client = &self.state.model.clients[number];
            let what = format!("client {number} on node {} still has no response to {:?}", client.slot, client.asked);
            self.state.model.break_off(what);
        }
    }

    /// Invariant: no node lists a channel that should have expired long ago.
    fn check_times(&mut self) {
        let patience = 5 * SECOND + 2 * self.state.plan.config.election_timeout_max.as_nanos() as u64;
        let started = self.state.nodes.iter().map(|node| node.started).max().unwrap_or(0);
        let now = self.state.now();
        let since = self.state.trouble.max(started);
        let is_over = |channel: &super::model::Channel| {
            let idle = now.saturating_sub(channel.active.max(channel.made.time).max(since) + patience) / MILLI;
            channel.is_mortal() && channel.timeout.is_some_and(|timeout| timeout < idle)
        };
        let over: Vec<usize> =
            (0..self.state.model.channels.len()).filter(|at| is_over(&self.state.model.channels[*at])).collect();
        if over.is_empty() {
            return;
        }
        for slot in self.state.up() {
            let Some(ids) = self.list(slot) else { return };
            if let Some(at) = over.iter().find(|at| ids.contains(&self.state.model.channels[**at].id)) {
                return self.state.model.break_off(format!("channel {at} should have expired on node {slot}"));
            }
        }
    }

    /// Invariant: every node reports the exact number of clients of each channel.
    fn check_counts(&mut self) {
        for at in 0..self.state.model.channels.len() {
            let channel = &self.state.model.channels[at];
            if !self.state.model.is_sure(at) {
                continue;
            }
            let id = channel.id.clone();
            for slot in self.state.up() {
                let clients = self.state.model.there(at) as i64;
                let answer = self.ask_node(slot, "GET", &format!("/channels/{id}"), Want::Get(at));
                let told = answer.as_ref().and_then(|answer| answer.number("clients"));
                if told != Some(clients) && !self.is_broken() {
                    let what = format!("channel {at} has {clients} clients, but node {slot} reports {told:?}");
                    return self.state.model.break_off(what);
                }
            }
        }
    }

    /// Invariant: all clients of a node belong to one node session, because those of earlier sessions were closed.
    fn check_lives(&mut self) {
        for slot in self.state.up() {
            let lives: std::collections::BTreeSet<&str> = self
                .state
                .model
                .clients
                .iter()
                .filter(|client| client.slot == slot && client.is_there())
                .filter_map(|client| client.id.get(..16))
                .collect();
            if lives.len() > 1 {
                let what = format!("node {slot} has clients of several node sessions: {lives:?}");
                return self.state.model.break_off(what);
            }
        }
    }
}
