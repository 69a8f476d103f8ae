//! A disk that does not work: it is full, refuses what is written, or does not answer. That concerns its own node alone.
//!
//! Messages need no disk, so the node goes on relaying. It refuses its own clients' changes and says why. It also tells its
//! leader, which gives it no further lease and counts it out like a node that has fallen silent. A leader with such a disk hands
//! leadership over. Both happen only if the nodes whose disks work are a majority: where all nodes keep their files in one full
//! place, none is counted out and only changes have to wait. When the disk works again, the node becomes live again by itself.
//!
//! Rule guarded: nothing counts as stored that is not. A change that was under way when the trouble began is made, or
//! its fate is unknown. Later changes are refused, and certainly not made.

use std::time::Duration;

use wrs_raft::quorum::{self, VoteResult};

use super::names::raft_id;
use super::wire::Refusal;
use super::{Cluster, Deed, LOOK_EVERY};
use crate::base::id::NodeId;
use crate::base::time::Time;
use crate::model::members::NodeChange;
use crate::model::operator::DiskTrouble;
use crate::telemetry::event::Event;

/// The pause between two log lines about a disk that comes and goes.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// What is wrong.
#[derive(Debug)]
struct Trouble {
    what: DiskTrouble,
    why: String,
    since: Time,
    /// The last log entry when the trouble began. Once the others have stored it, their disks work, and a leader may
    /// let one of them lead.
    entry: u64,
    /// Whether the operator was told.
    told: bool,
}

/// What this node knows about its disk.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// What the adapter has said, until it stores things again.
    paused: Option<(DiskTrouble, String)>,
    /// When an answer was first missed.
    missed: Option<Time>,
    trouble: Option<Trouble>,
    next_word: Time,
}

impl Watch {
    pub(super) fn trouble(&self) -> Option<DiskTrouble> {
        self.trouble.as_ref().map(|trouble| trouble.what)
    }
}

impl Cluster {
    /// The disk refuses something for now; it has no room if `full`. Or it has used the last room that it had.
    pub fn store_paused(&mut self, now: Time, full: bool, why: String) {
        self.advance(now);
        let what = if full { DiskTrouble::Full } else { DiskTrouble::Refuses };
        self.watch.paused = Some((what, why));
        self.look_at_disk();
        // The leader has to hear this before it hears that this node has stored what was under way. Otherwise it would
        // take that as a sign that the disk works.
        self.next_alive = now;
        self.say_alive();
    }

    /// The disk stores things again, or still does.
    pub fn storing(&mut self, now: Time) {
        self.advance(now);
        self.watch.paused = None;
        self.disk_answers();
    }

    /// What is wrong with this node's disk, if anything, with the reason in the system's words.
    pub fn disk_trouble(&self) -> Option<(DiskTrouble, &str)> {
        self.watch.trouble.as_ref().map(|trouble| (trouble.what, trouble.why.as_str()))
    }

    pub(super) fn disk_answers(&mut self) {
        if let Some(disk) = &mut self.disk {
            disk.answers(self.now);
        }
        self.watch.missed = None;
        if self.watch.trouble.is_some() {
            self.look_at_disk();
        }
    }

    /// How long the disk may owe an answer. In a cluster, a client that is refused can go to another node, so the node
    /// refuses soon. Where a node is alone, waiting is better than a refusal, up to the time after which a cluster
    /// would go on without the node.
    fn disk_patience(&self) -> Duration {
        if self.is_alone() { self.spans.disk + self.spans.lease } else { self.spans.disk }
    }

    /// When to check the disk again, if nothing else happens.
    pub(super) fn disk_due(&self) -> Option<Time> {
        let since = self.disk.as_ref()?.silent_since()?;
        self.watch.trouble.is_none().then(|| since + self.disk_patience())
    }

    fn is_disk_silent(&mut self) -> bool {
        let since = self.disk.as_ref().and_then(|disk| disk.silent_since());
        if let (Some(Time::ZERO), Some(disk)) = (since, &mut self.disk) {
            // The disk was asked before the node had read a clock.
            disk.answers(self.now);
        }
        let patience = self.disk_patience();
        if since.is_none_or(|since| since == Time::ZERO || self.now.since(since) < patience) {
            self.watch.missed = None;
            return false;
        }
        // If the node itself stood still, the disk's answers are only arriving now.
        let missed = *self.watch.missed.get_or_insert(self.now);
        self.now.since(missed) >= LOOK_EVERY
    }

    /// Checks whether the disk works, and acts if that has changed.
    pub(super) fn look_at_disk(&mut self) {
        let silent = self.is_disk_silent().then_some(DiskTrouble::Silent);
        let found = self.watch.paused.as_ref().map(|(what, _)| *what).or(silent);
        if found == self.watch.trouble() {
            return;
        }
        match found {
            Some(what) => self.disk_pauses(what),
            None => self.disk_resumes(),
        }
        self.deeds.push_back(Deed::Disk(self.watch.trouble()));
        self.next_alive = self.now;
    }

    fn disk_pauses(&mut self, what: DiskTrouble) {
        let silent = || format!("the disk has not responded for {} ms", self.disk_patience().as_millis());
        let why = self.watch.paused.as_ref().map_or_else(silent, |(_, why)| why.clone());
        if self.watch.trouble.is_none() && self.leading.is_some() && !self.is_alone() && self.is_live() {
            // This changes nothing. It only adds an entry to the log, and who stores it shows whose disk works.
            let (node, member) = (self.me.node, self.own_member());
            self.propose_node(NodeChange::Join { node, member });
        }
        let entry = self.group.as_ref().map_or(0, |group| group.raft.log().last_index());
        let told = self.now >= self.watch.next_word || self.watch.trouble.as_ref().is_some_and(|before| before.told);
        if told {
            self.watch.next_word = self.now + TELL_EVERY;
            self.deeds.push_back(Deed::Report(Event::DiskPaused { why: why.clone() }));
        }
        self.watch.trouble = Some(Trouble { what, why, since: self.now, entry, told });
    }

    fn disk_resumes(&mut self) {
        if self.watch.trouble.take().is_some_and(|trouble| trouble.told) {
            self.deeds.push_back(Deed::Report(Event::DiskResumed));
        }
    }

    /// When this life ends, unless it gets another lease. A node that gets none because of its disk need not wait for
    /// another leader, so its life ends earlier.
    pub(super) fn out_at(&self) -> Option<Time> {
        let at = self.lease.out_at(&self.spans)?;
        let spared = self.watch.trouble.as_ref().filter(|_| self.leading.is_none() && self.can_send());
        Some(spared.map_or(at, |trouble| at.min((trouble.since + self.spans.lease).max(at - self.spans.out))))
    }

    // As the leader.

    /// Whether the nodes whose disks work, and for which `counts` is true, are a majority.
    pub(super) fn is_sound_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let (Some(group), Some(leading)) = (&self.group, &self.leading) else { return false };
        let works = |node: NodeId| match self.links.life_of(node) {
            _ if node == self.me.node => self.watch.trouble.is_none(),
            Some(life) => leading.is_sound(life),
            None => false,
        };
        let word = |node: wrs_raft::NodeId| Some(works(NodeId(node.0)) && counts(NodeId(node.0)));
        let conf = group.raft.conf();
        quorum::joint_vote(&conf.voters, &conf.outgoing, word) == VoteResult::Won
    }

    /// Hands leadership over if this leader's disk does not work, once the others have shown that theirs do.
    pub(super) fn make_room(&mut self) {
        let (Some(group), Some(leading)) = (&self.group, &self.leading) else { return };
        let shown = self.watch.trouble.as_ref().is_some_and(|trouble| {
            let entry = trouble.entry.max(leading.start);
            let progress = group.raft.progress();
            self.is_sound_majority(|node| progress.get(raft_id(node)).is_some_and(|peer| peer.matched >= entry))
        });
        // This leader has given up its lease for this, and gets no other while it leads.
        let begun = leading.makes_room && group.raft.lease_until().is_none();
        if !(shown || begun) {
            return;
        }
        if let Some(leading) = &mut self.leading {
            leading.makes_room = true;
        }
        self.hand_over();
    }

    /// Returns why this leader appends no changes now, if so: they would have to wait for its disk.
    pub(super) fn takes_no_changes(&self) -> Option<Refusal> {
        self.watch.trouble()?;
        // With `NotLeader` the change is sent again to the next leader.
        Some(if self.is_sound_majority(|_| true) { Refusal::NotLeader } else { Refusal::Overloaded })
    }
}
