//! A simulated network of directed links between endpoints.
//!
//! The network only decides whether and when a packet arrives. It neither sees the contents nor schedules events:
//! [`Network::transmit`] reports each arrival time to the caller. It can therefore model both datagrams, with loss,
//! duplication and reordering, and streams ([`LinkFaults::ordered`]), which keep their order and lose data only with
//! the whole connection.

use super::Random;

/// The latency and fault rates of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkFaults {
    /// The share of packets that are lost, in parts per million.
    pub loss_ppm: u32,
    /// The share of packets that are delivered twice, in parts per million.
    pub duplicate_ppm: u32,
    /// The minimum delay, in nanoseconds.
    pub delay_min: u64,
    /// The mean of the exponentially distributed time that is added to `delay_min`.
    pub delay_mean: u64,
    /// The share of packets that are delivered very late, in parts per million.
    pub late_ppm: u32,
    /// The maximum extra delay of a late packet, in nanoseconds.
    pub late_max: u64,
    /// Whether packets arrive in the order in which they were sent, as on a stream.
    pub ordered: bool,
}

impl LinkFaults {
    /// A link without faults. Every packet arrives once, in order, after `delay` nanoseconds.
    #[must_use]
    pub fn none(delay: u64) -> LinkFaults {
        LinkFaults {
            loss_ppm: 0,
            duplicate_ppm: 0,
            delay_min: delay,
            delay_mean: 0,
            late_ppm: 0,
            late_max: 0,
            ordered: true,
        }
    }
}

/// A pattern of broken links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Partition {
    /// Splits the network into two sides. The vector gives the side of each endpoint.
    Split(Vec<bool>),
    /// One endpoint can neither send nor receive.
    Isolate(usize),
    /// One endpoint cannot send.
    Mute(usize),
    /// One endpoint cannot receive.
    Deafen(usize),
    /// Splits the network into two sides, except for one endpoint that stays connected to both.
    Bridge {
        /// The side of each endpoint.
        sides: Vec<bool>,
        /// The endpoint that is connected to both sides.
        through: usize,
    },
    /// Each endpoint is connected only to its two neighbours in a ring.
    Ring,
    /// Breaks a single directed link.
    Link {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
    },
}

impl Partition {
    /// Whether the partition breaks the link.
    #[must_use]
    pub fn breaks(&self, from: usize, to: usize, endpoints: usize) -> bool {
        let side = |sides: &[bool], place: usize| sides.get(place).copied().unwrap_or(false);
        match self {
            Partition::Split(sides) => side(sides, from) != side(sides, to),
            Partition::Isolate(place) => from == *place || to == *place,
            Partition::Mute(place) => from == *place,
            Partition::Deafen(place) => to == *place,
            Partition::Bridge { sides, through } => {
                from != *through && to != *through && side(sides, from) != side(sides, to)
            }
            Partition::Ring => {
                let gap = from.abs_diff(to);
                gap != 1 && gap + 1 != endpoints
            }
            Partition::Link { from: a, to: b } => from == *a && to == *b,
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Link {
    broken: bool,
    clogged_until: u64,
    newest_arrival: u64,
}

/// A full mesh of directed links.
#[derive(Clone, Debug)]
pub struct Network {
    endpoints: usize,
    /// The fault rates of all links, which may be changed at any time.
    pub faults: LinkFaults,
    links: Vec<Link>,
    random: Random,
}

impl Network {
    /// Creates a network with the given number of endpoints.
    #[must_use]
    pub fn new(endpoints: usize, faults: LinkFaults, random: Random) -> Network {
        Network { endpoints, faults, links: vec![Link::default(); endpoints * endpoints], random }
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from * self.endpoints + to]
    }

    /// Whether the link is broken now.
    #[must_use]
    pub fn is_broken(&self, from: usize, to: usize) -> bool {
        self.links[from * self.endpoints + to].broken
    }

    /// Breaks the links of `partition`, in addition to those that are already broken.
    pub fn partition(&mut self, partition: &Partition) {
        for from in 0..self.endpoints {
            for to in 0..self.endpoints {
                if from != to && partition.breaks(from, to, self.endpoints) {
                    self.link(from, to).broken = true;
                }
            }
        }
    }

    /// Heals and unclogs every link.
    pub fn heal(&mut self) {
        for link in &mut self.links {
            link.broken = false;
            link.clogged_until = 0;
        }
    }

    /// Heals the links within `core`, and breaks all others.
    pub fn heal_core(&mut self, core: &[bool]) {
        self.heal();
        for from in 0..self.endpoints {
            for to in 0..self.endpoints {
                let inside = core.get(from) == Some(&true) && core.get(to) == Some(&true);
                self.link(from, to).broken = !inside;
            }
        }
    }

    /// Breaks or heals one link.
    pub fn set_broken(&mut self, from: usize, to: usize, broken: bool) {
        self.link(from, to).broken = broken;
    }

    /// Delays packets that are sent on a link from now on, so that none arrives before `until`.
    pub fn clog(&mut self, from: usize, to: usize, until: u64) {
        self.link(from, to).clogged_until = until;
    }

    /// The latest arrival time that has been assigned on any ordered link.
    #[must_use]
    pub fn newest_arrival(&self) -> u64 {
        self.links.iter().map(|link| link.newest_arrival).max().unwrap_or(0)
    }

    /// Decides the fate of a packet that is sent at `now`. Calls `arrives` with the time of each of its zero, one or
    /// two arrivals, and returns whether there is any.
    pub fn transmit(&mut self, now: u64, from: usize, to: usize, mut arrives: impl FnMut(u64)) -> bool {
        let faults = &self.faults;
        let link = &mut self.links[from * self.endpoints + to];
        if link.broken || self.random.chance(faults.loss_ppm) {
            return false;
        }
        let copies = 1 + u32::from(self.random.chance(faults.duplicate_ppm));
        for _ in 0..copies {
            let mut delay = faults.delay_min;
            if faults.delay_mean > 0 {
                delay += self.random.exponential(faults.delay_mean);
            }
            if self.random.chance(faults.late_ppm) {
                delay += self.random.below(faults.late_max);
            }
            let mut at = now.saturating_add(delay).max(link.clogged_until);
            if faults.ordered {
                at = at.max(link.newest_arrival);
                link.newest_arrival = at;
            }
            arrives(at);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrivals(network: &mut Network, now: u64, from: usize, to: usize) -> Vec<u64> {
        let mut all = Vec::new();
        network.transmit(now, from, to, |at| all.push(at));
        all
    }

    #[test]
    fn faults_occur_at_the_configured_rates() {
        let faults = LinkFaults { loss_ppm: 300_000, duplicate_ppm: 500_000, ..LinkFaults::none(5) };
        let mut network = Network::new(2, faults, Random::new(1));
        let counts: Vec<usize> = (0..10_000).map(|_| arrivals(&mut network, 0, 0, 1).len()).collect();
        let lost = counts.iter().filter(|count| **count == 0).count();
        let doubled = counts.iter().filter(|count| **count == 2).count();
        assert!((2_800..3_200).contains(&lost), "{lost}");
        assert!((3_300..3_700).contains(&doubled), "{doubled}");
    }

    #[test]
    fn an_ordered_link_never_reorders() {
        let faults = LinkFaults { delay_mean: 1_000, late_ppm: 100_000, late_max: 50_000, ..LinkFaults::none(5) };
        let mut network = Network::new(2, faults, Random::new(2));
        let mut last = 0;
        for now in 0..1_000 {
            let at = arrivals(&mut network, now, 0, 1)[0];
            assert!(at >= last);
            last = at;
        }
    }

    #[test]
    fn a_bridge_connects_both_sides_only_through_itself() {
        let mut network = Network::new(5, LinkFaults::none(1), Random::new(3));
        network.partition(&Partition::Bridge { sides: vec![true, true, false, false, false], through: 2 });
        assert!(network.is_broken(0, 3) && network.is_broken(4, 1));
        assert!(!network.is_broken(0, 2) && !network.is_broken(2, 4) && !network.is_broken(3, 4));
        network.heal_core(&[true, false, false, true, false]);
        assert!(!network.is_broken(0, 3) && network.is_broken(0, 1) && network.is_broken(3, 4));
    }

    #[test]
    fn one_way_faults_break_one_way() {
        let mut network = Network::new(3, LinkFaults::none(1), Random::new(4));
        network.partition(&Partition::Mute(0));
        assert!(network.is_broken(0, 1) && !network.is_broken(1, 0));
        network.heal();
        network.clog(1, 0, 500);
        assert_eq!(arrivals(&mut network, 10, 1, 0), [500]);
        network.heal();
        assert_eq!((arrivals(&mut network, 20, 1, 0), network.newest_arrival()), (vec![500], 500), "behind that one");
    }
}
