//! The parameters that a seed determines for a single-node run: the node's limits, the clients and the duration.

use std::time::Duration;

use wrs_core::config::Config;

use super::super::plan::{Aim, Forming, Nemesis, Plan, pick};
use crate::sim::Random;

/// The client workload of a single-node run.
#[derive(Clone, Debug)]
pub struct Alone {
    /// The number of rounds. After each, the node becomes quiescent and is checked.
    pub rounds: u64,
    /// The number of client actions per round.
    pub acts: u64,
    /// The probability that a new client misbehaves, in percent.
    pub hostile: u64,
    /// Whether some clients send many messages at once.
    pub floods: bool,
    /// Whether some writes are shortened at random.
    pub cuts: bool,
}

/// Draws limits and timeouts that are small enough for a run to reach them.
fn config(random: &mut Random) -> Config {
    let ms = Duration::from_millis;
    let message_bytes_max = pick(random, &[600, 2_000, 20_000]);
    Config {
        message_bytes_max,
        send_buffer_bytes_max: pick(random, &[2, 2, 4, 16]) * message_bytes_max,
        unsent_bytes_max: pick(random, &[8 * message_bytes_max + 8_000, 256 << 20, 256 << 20]),
        body_bytes_max: 1_000,
        header_bytes_max: pick(random, &[600, 2_000]),
        read_buffer_bytes: pick(random, &[64, 500, 4_096, 65_536]),
        peer_window_bytes: pick(random, &[300, 1_000, 4_000, 30_000, 1 << 20]),
        list_chunk: pick(random, &[1, 2, 256]),
        ping_interval: pick(random, &[None, Some(ms(700)), Some(ms(5_000)), Some(ms(30_000))]),
        handshake_timeout: ms(pick(random, &[300, 2_000, 10_000])),
        keepalive_timeout: ms(pick(random, &[500, 5_000, 20_000])),
        drain_delay: ms(pick(random, &[0, 0, 300])),
        drain_timeout: ms(pick(random, &[6_000, 10_000])),
        message_rate_max: pick(random, &[0, 0, 0, 0, 0, 20]),
        create_rate_max: 0,
        clients_max: pick(random, &[8, 1_000, 1_000, 1_000]),
        clients_per_address_max: pick(random, &[0, 0, 0, 4]),
        channels_max: pick(random, &[4, 1_000, 1_000]),
        deflate: random.below(4) == 0,
        ..Config::default()
    }
}

impl Plan {
    /// Draws the plan for a single-node run.
    pub fn for_single_node(seed: u64, random: &mut Random) -> Plan {
        Plan {
            options: None,
            seed,
            nodes: 1,
            slots: 1,
            shards: vec![pick(random, &[1, 1, 2, 2, 2, 3, 3, 4, 5, 8, 16])],
            forming: Forming::ByHand,
            memory: true,
            // Without drift, the model knows the node's time to the nanosecond.
            drift_ppm: vec![0],
            short: true,
            span_ms: 0,
            act_us: pick(random, &[3, 10, 30, 100]),
            conns_max: pick(random, &[6, 14, 30]),
            channels_max: pick(random, &[1, 2, 6]),
            payload_max: pick(random, &[8, 60, 400]),
            burst: 1,
            timeouts: true,
            deletes: true,
            delay: (0, 0),
            nemesis: Nemesis::default(),
            aim: Aim { lag_us: pick(random, &[0, 100, 1_000, 20_000]), ..Aim::default() },
            config: config(random),
            link_window: 1 << 20,
            alone: Some(Alone {
                rounds: 2 + random.below(5),
                acts: pick(random, &[60, 150, 350]),
                hostile: pick(random, &[0, 0, 10, 40]),
                floods: random.below(3) == 0,
                cuts: random.below(2) == 0,
            }),
        }
    }
}
