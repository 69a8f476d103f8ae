//! The links between node sessions. They keep the order of messages, and lose them only when a session ends.

use std::collections::{BTreeMap, BTreeSet};

use super::Rng;
use crate::protocol::{Input, Leadership, Response};

pub(super) enum Payload {
    Partition(Input),
    Response(Leadership, Response),
    Leadership(Leadership),
}

/// A message in transit between two node sessions.
pub(super) struct Packet {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) payload: Payload,
}

/// A session contains its node's id, and later sessions are higher.
pub(super) fn session(node: u64, serial: u64) -> u64 {
    serial * 16 + node
}

pub(super) fn node_of(session: u64) -> u64 {
    session % 16
}

#[derive(Default)]
pub(super) struct Network {
    /// By time of arrival and serial number.
    in_flight: BTreeMap<(u64, u64), Packet>,
    serial: u64,
    last_arrival: BTreeMap<(u64, u64), u64>,
    /// The directed pairs of nodes that are cut off.
    cuts: BTreeSet<(u64, u64)>,
    /// What waits for a cut to heal.
    held: Vec<Packet>,
    pub(super) delay_max: u64,
}

impl Network {
    pub(super) fn send(&mut self, now: u64, rng: &mut Rng, packet: Packet) {
        let delay = if packet.from == packet.to { 0 } else { rng.below(self.delay_max + 1) };
        let arrival = self.last_arrival.entry((packet.from, packet.to)).or_default();
        *arrival = (now + delay).max(*arrival);
        self.serial += 1;
        self.in_flight.insert((*arrival, self.serial), packet);
    }

    pub(super) fn next_arrival(&self) -> Option<u64> {
        self.in_flight.first_key_value().map(|((at, _), _)| *at)
    }

    pub(super) fn receive(&mut self, now: u64) -> Option<Packet> {
        loop {
            let packet = self.in_flight.first_entry().filter(|entry| entry.key().0 <= now)?.remove();
            if !self.cuts.contains(&(node_of(packet.from), node_of(packet.to))) {
                return Some(packet);
            }
            self.held.push(packet);
        }
    }

    pub(super) fn cut(&mut self, from: u64, to: u64) {
        if from != to {
            self.cuts.insert((from, to));
        }
    }

    pub(super) fn heal(&mut self) {
        self.cuts.clear();
        for packet in self.held.drain(..) {
            self.serial += 1;
            self.in_flight.insert((0, self.serial), packet);
        }
    }
}
