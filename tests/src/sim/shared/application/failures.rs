//! The rows of the manual's table of failures, and what each promises.

use super::names::{self, FEED, PRIVATE};
use super::presence::{EVICTION, LINGER, ROOMS};
use super::stage::{Check, Due, HANDOVER, LAG, OPEN, STEP, TAKEOVER, ensure};
use super::world::World;
use crate::sim::shared::redis::Kind;
use crate::sim::shared::stored::{REVOCATIONS, key_of};
use crate::sim::shared::trace::trace;

/// The longest pause between a link's attempts to connect.
const RECONNECT: u64 = 5_000;
const LEASE: u64 = 8_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    Stop,
    Kill,
    Stall,
    /// One relay loses the engine. For the others, that is a stall.
    CutOff,
    Unreachable,
    Failover,
    /// A primary restarts from a file, which can be older than a failover.
    OlderFile,
    /// A replaced primary accepts writes for some seconds.
    TwoPrimaries,
    /// The replication id changes without a failover.
    Backup,
    DataLoss,
    SlotMove,
    Full,
    /// Any of the others at once, on a slow network.
    Storm,
}

impl Failure {
    pub const ALL: [(Failure, &str); 13] = [
        (Failure::Stop, "a relay stops"),
        (Failure::Failover, "a failover"),
        (Failure::Kill, "a relay is killed"),
        (Failure::Full, "the engine is full"),
        (Failure::OlderFile, "a primary restarts from a file"),
        (Failure::SlotMove, "a slot is moved"),
        (Failure::Stall, "a relay stalls"),
        (Failure::Backup, "a backup"),
        (Failure::DataLoss, "the engine loses its data"),
        (Failure::CutOff, "a relay is cut off"),
        (Failure::TwoPrimaries, "two primaries"),
        (Failure::Unreachable, "the engine is unreachable"),
        (Failure::Storm, "failures overlap"),
    ];
}

impl World {
    /// Causes a failure, and runs until it ends. It sets the times by which everything must have recovered.
    pub(crate) fn suffer(&mut self, failure: Failure) -> Check {
        match failure {
            Failure::Stop => self.stop_relay(),
            Failure::Kill => self.kill_relay(),
            Failure::Stall | Failure::CutOff => self.isolate_relay(failure),
            Failure::Unreachable => self.lose_engine(),
            Failure::Failover | Failure::DataLoss => self.reset_primary(failure),
            Failure::OlderFile => self.restore_file(),
            Failure::TwoPrimaries => self.split_primary(),
            Failure::Backup => self.back_up(),
            Failure::SlotMove => self.move_slot(),
            Failure::Full => self.fill_engine(),
            Failure::Storm => self.storm(),
        }
    }

    /// Takes a relay out of the load balancer, right after it has confirmed some messages.
    fn pick_victim(&mut self) -> Result<usize, String> {
        let relay = self.stage.pick_relay();
        for room in 0..ROOMS {
            self.publishers.publish(&mut self.stage, relay, names::room(room));
        }
        self.step()?;
        trace!("! relay {relay} fails");
        self.stage.serving.retain(|other| *other != relay);
        Ok(relay)
    }

    /// The key of a room, the feed, the wildcards, the channel with rechecks, or the leases.
    fn pick_key(&mut self) -> String {
        let tags = [names::room(0), names::room(1), FEED, FEED, "device:*", PRIVATE];
        let random = &mut self.stage.random;
        if random.chance(250_000) { REVOCATIONS.to_owned() } else { key_of(random.pick(&tags).unwrap()) }
    }

    fn stop_relay(&mut self) -> Check {
        let relay = self.pick_victim()?;
        self.stage.removed.insert(relay, OPEN);
        self.stage.due.deliveries = OPEN;
        self.stage.relays()[relay].stop();
        self.work_until(EVICTION, "the relay has stopped", |world| world.stage.fleet.relays[relay].has_ended())?;
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: a takeover within 2 seconds of a stop.
        self.stage.due.deliveries = self.stage.now() + HANDOVER;
        self.stage.removed.insert(relay, self.stage.now() + HANDOVER + LINGER);
        self.work(HANDOVER + LINGER + STEP)?;
        self.replace_relay()
    }

    fn kill_relay(&mut self) -> Check {
        let relay = self.pick_victim()?;
        self.kill(relay);
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: a takeover within 15 seconds of a kill.
        self.stage.due.deliveries = self.stage.now() + EVICTION;
        self.work(EVICTION + STEP)?;
        self.replace_relay()
    }

    fn kill(&mut self, relay: usize) {
        self.stage.removed.insert(relay, self.stage.now() + EVICTION);
        let fleet = &mut self.stage.fleet;
        fleet.relays[relay].kill(&mut fleet.engine);
    }

    /// The new relay can become an owner.
    fn replace_relay(&mut self) -> Check {
        // Permitted by docs/spec/relays.md#webhooks-on-relays: deliveries pause when a relay starts.
        self.stage.due.deliveries = self.stage.now() + TAKEOVER + LAG;
        self.start_relay();
        self.work_until(LAG, "the new relay is ready", |world| world.starting.is_empty())
    }

    fn isolate(&mut self, relay: usize, failure: Failure) {
        self.stage.isolated.insert(relay, self.stage.now());
        self.stage.last_isolated = Some(relay);
        match failure {
            Failure::Stall => self.stage.relays()[relay].stall(),
            _ => self.stage.relays()[relay].faults().is_cut_off = true,
        }
    }

    fn bring_back(&mut self, relay: usize) {
        trace!("! relay {relay} returns");
        self.stage.isolated.remove(&relay);
        self.stage.serving.push(relay);
        self.stage.relays()[relay].faults().is_cut_off = false;
        self.stage.relays()[relay].resume();
    }

    fn isolate_relay(&mut self, failure: Failure) -> Check {
        let relay = self.pick_victim()?;
        self.isolate(relay, failure);
        self.guests.withdraw(&self.stage);
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: a takeover within 15 seconds of a stall.
        self.stage.due.deliveries = self.stage.now() + EVICTION;
        let time = self.stage.random.between(LEASE + 1_000, EVICTION + 1_000);
        self.work(time)?;
        self.stage.due =
            Due::all(self.stage.now() + LAG + if failure == Failure::Stall { HANDOVER } else { RECONNECT + LINGER });
        self.stage.due.deliveries += HANDOVER;
        // The relay sends a `leave` a whole linger after it has learned of the departure.
        self.stage.due.departures = self.stage.due.departures.max(self.stage.now() + LAG + LINGER);
        self.bring_back(relay);
        Ok(())
    }

    fn cut_off_all(&mut self, is_cut_off: bool) {
        for relay in self.stage.serving.clone() {
            self.stage.relays()[relay].faults().is_cut_off = is_cut_off;
        }
    }

    fn lose_engine(&mut self) -> Check {
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: lists stop changing and deliveries wait without the engine.
        self.stage.due = Due::all(OPEN);
        self.cut_off_all(true);
        let time = self.stage.random.between(2_000, LEASE + LINGER);
        self.work(time)?;
        for target in [format!("GET /channels/{}/presence", names::room(0)), format!("GET /channels/{FEED}/occupancy")]
        {
            let (status, body) = self.request(&target, "")?;
            ensure!(status == 503, "{target} gets {status} without the engine: {body}");
        }
        self.cut_off_all(false);
        self.stage.due = Due::all(self.stage.now() + RECONNECT + LINGER + LAG);
        Ok(())
    }

    /// Returns the primary.
    fn reset(&mut self, failure: Failure, may_lose: bool) -> usize {
        let (key, keeps_connections) = (self.pick_key(), self.stage.random.chance(300_000));
        let (now, engine) = (self.stage.now(), &mut self.stage.fleet.engine);
        let primary = engine.primary_of(&key);
        match failure {
            Failure::Failover => engine.fail_over(primary, keeps_connections),
            _ if keeps_connections => engine.flush(primary),
            _ => {
                engine.flush(primary);
                engine.fail_over(primary, false);
            }
        }
        self.stage.only_reset_primary = (!self.stage.is_storm).then_some(primary);
        self.stage.has_partial_loss |= failure != Failure::Failover && engine.is_moving_slot();
        self.stage.reset_at = Some(now);
        if may_lose || failure == Failure::DataLoss {
            self.stage.lost_at = Some(now);
        }
        primary
    }

    fn set_replication(&mut self, is_paused: bool) {
        let engine = &mut self.stage.fleet.engine;
        for primary in 0..engine.primaries() {
            if is_paused { engine.pause_replication(primary) } else { engine.resume_replication(primary) }
        }
    }

    fn reset_primary(&mut self, failure: Failure) -> Check {
        let has_lag = self.stage.random.coin();
        if has_lag {
            self.set_replication(true);
            let lag = self.stage.random.between(STEP, 2_000);
            self.work(lag)?;
        }
        // Permitted by docs/spec/relays.md#presence-on-relays: lists can lack the users that Redis has just lost.
        self.stage.due = Due::all(self.stage.now() + EVICTION);
        let primary = self.reset(failure, has_lag);
        self.set_replication(false);
        self.work(EVICTION)?;
        if primary == self.stage.fleet.engine.primary_of(&key_of(FEED)) {
            ensure!(self.consumer.resynced_at >= self.stage.reset_at, "the feed received no resync");
        }
        Ok(())
    }

    fn pick_primary(&mut self) -> usize {
        let key = self.pick_key();
        self.stage.fleet.engine.primary_of(&key)
    }

    fn restore_file(&mut self) -> Check {
        let primary = self.pick_primary();
        self.stage.fleet.engine.save(primary);
        self.work(1_000)?;
        self.stage.due = Due::all(OPEN);
        if self.stage.random.coin() {
            self.stage.reset_at = Some(self.stage.now());
            self.stage.fleet.engine.fail_over(primary, false);
            self.work(3_000)?;
        }
        self.stage.only_reset_primary = Some(primary);
        self.stage.fleet.engine.restart_from_file(primary);
        self.stage.reset_at = Some(self.stage.now());
        self.stage.lost_at = self.stage.reset_at;
        self.stage.due = Due::all(self.stage.now() + EVICTION);
        Ok(())
    }

    /// One relay reconnects at once, and the others when they learn of the new primary.
    fn split_primary(&mut self) -> Check {
        let (primary, relay) = (self.pick_primary(), self.stage.pick_relay());
        self.stage.due = Due::all(OPEN);
        self.stage.is_storm = true;
        self.stage.reset_at = Some(self.stage.now());
        self.stage.only_reset_primary = Some(primary);
        // Permitted by docs/spec/relays.md#losses-without-a-gap: what the old primary accepts from now on is lost.
        self.stage.lost_at = self.stage.reset_at;
        let fleet = &mut self.stage.fleet;
        fleet.engine.split(primary);
        fleet.relays[relay].break_connection(&mut fleet.engine);
        let time = self.stage.random.between(1_000, LEASE / 2);
        self.work(time)?;
        self.stage.fleet.engine.end_split();
        self.stage.lost_at = Some(self.stage.now());
        self.stage.due = Due::all(self.stage.now() + EVICTION);
        Ok(())
    }

    /// Only the row sets are written again. Histories get no gap, and deliveries do not wait.
    fn back_up(&mut self) -> Check {
        let primary = self.pick_primary();
        self.stage.fleet.engine.back_up(primary);
        self.stage.backed_up_at = Some(self.stage.now());
        self.stage.due = Due { deliveries: self.stage.due.deliveries, ..Due::all(self.stage.now() + EVICTION) };
        Ok(())
    }

    fn move_slot(&mut self) -> Check {
        let key = self.pick_key();
        // Permitted by docs/spec/relays.md#moving-a-slot: messages can be late while their slot moves.
        self.stage.due = Due::all(OPEN);
        self.publishers.is_slot_moving = true;
        self.stage.reset_at = Some(self.stage.now());
        self.stage.fleet.engine.start_moving_slot(&key);
        loop {
            let time = [STEP, 1_000, 6_000][self.stage.random.weighted(&[6, 3, 1])];
            self.work(time)?;
            if !self.stage.fleet.engine.move_one_key() {
                break;
            }
        }
        self.stage.fleet.engine.finish_moving_slot();
        self.stage.due = Due::all(self.stage.now() + EVICTION);
        self.work(EVICTION)?;
        self.publishers.is_slot_moving = false;
        Ok(())
    }

    fn fill_engine(&mut self) -> Check {
        // Permitted by docs/spec/relays.md#when-relays-or-the-engine-fail: joins, states and feeds wait for free memory.
        self.stage.due = Due { arrivals: OPEN, departures: 0, deliveries: OPEN };
        self.stage.fleet.engine.is_full = true;
        self.work(LEASE + LINGER + LAG)?;
        self.stage.fleet.engine.is_full = false;
        let due = self.stage.now() + HANDOVER + LAG;
        self.stage.due = Due { arrivals: due, departures: 0, deliveries: due };
        Ok(())
    }

    fn storm(&mut self) -> Check {
        self.stage.due = Due::all(OPEN);
        self.stage.is_storm = true;
        self.set_delays(true);
        for _ in 0..12 {
            self.strike()?;
            let pause = self.stage.random.exponential(1_200);
            self.work(pause)?;
        }
        for relay in self.stage.isolated.clone().into_keys() {
            self.bring_back(relay);
        }
        self.set_delays(false);
        self.set_replication(false);
        self.stage.fleet.engine.finish_moving_slot();
        self.stage.fleet.engine.is_full = false;
        self.stage.due = Due::all(self.stage.now() + RECONNECT + LEASE + EVICTION);
        Ok(())
    }

    fn set_delays(&mut self, delays: bool) {
        for relay in self.stage.relays().iter_mut() {
            relay.faults().delays = delays;
        }
    }

    /// One of a storm's failures, or the end of one.
    fn strike(&mut self) -> Check {
        let has_spare_relay = self.stage.serving.len() > 1;
        match self.stage.random.weighted(&[2, 3, 3, 3, 2, 1, 2, 4, 1, 2, 1]) {
            0 if has_spare_relay => {
                let relay = self.pick_victim()?;
                if self.stage.random.coin() {
                    self.kill(relay);
                } else {
                    self.stage.removed.insert(relay, self.stage.now() + EVICTION);
                    self.stage.relays()[relay].stop();
                }
                self.start_relay();
            }
            1 if has_spare_relay => {
                let (relay, is_stall) = (self.pick_victim()?, self.stage.random.coin());
                self.isolate(relay, if is_stall { Failure::Stall } else { Failure::CutOff });
                self.guests.withdraw(&self.stage);
            }
            2 => {
                if let Some(relay) = self.stage.isolated.keys().next() {
                    self.bring_back(*relay);
                }
            }
            3 => {
                let (relay, fleet) = (self.stage.pick_relay(), &mut self.stage.fleet);
                fleet.relays[relay].break_connection(&mut fleet.engine);
            }
            4 => _ = self.reset(Failure::Failover, true),
            5 => _ = self.reset(Failure::DataLoss, true),
            6 => self.set_replication(true),
            7 if self.stage.fleet.engine.kind() == Kind::Cluster => {
                self.stage.reset_at = Some(self.stage.now());
                let (key, engine) = (self.pick_key(), &mut self.stage.fleet.engine);
                if !engine.is_moving_slot() {
                    engine.start_moving_slot(&key);
                }
                if !engine.move_one_key() {
                    engine.finish_moving_slot();
                }
            }
            8 => {
                self.stage.fleet.engine.is_full ^= true;
                trace!("! the engine is full: {}", self.stage.fleet.engine.is_full);
            }
            10 => {
                let primary = self.pick_primary();
                self.stage.fleet.engine.back_up(primary);
                self.stage.backed_up_at = Some(self.stage.now());
            }
            _ => self.stage.fleet.engine.flush_scripts(0),
        }
        Ok(())
    }
}
