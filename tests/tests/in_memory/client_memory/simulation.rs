//! Seeded runs in which many clients send, stall and disconnect at random while memory is short.

use std::ops::Range;

use bytes::Bytes;
use wrs_tests::sim::Random;

use super::rig::{KIB, LIMIT, MIB, Node, READ, frame, request};

const QUICK_SEEDS: Range<u64> = 0..2;
const LONG_SEEDS: Range<u64> = 2..12;
const CLIENTS: usize = 120;

/// A client and the message that it sends.
struct Sender {
    conn: usize,
    /// What it has not written yet.
    rest: Bytes,
    /// The number of bytes of its message that the node has read.
    read: usize,
    /// The number of bytes that it leaves unsent.
    withheld: usize,
    is_gone: bool,
}

impl Sender {
    fn new(node: &mut Node, random: &mut Random, channel: &super::rig::Channel) -> Self {
        let payload = vec![b'x'; [KIB, 100 * KIB, MIB / 2, MIB][random.below(4) as usize]];
        let shard = random.below(3) as usize;
        let (conn, rest) = match random.below(3) {
            0 => (node.open_on(shard, Bytes::new()), request("POST", &channel.path("/messages", ""), &payload)),
            1 => (node.join(shard, channel, ""), frame(0x82, &payload)),
            _ => {
                let (first, second) = payload.split_at(random.below(payload.len() as u64) as usize);
                let parts = [frame(0x02, first), frame(0x8A, b""), frame(0x80, second)];
                (node.join(shard, channel, ""), parts.concat().into())
            }
        };
        let withheld = if random.below(5) == 0 { 1 + random.below(rest.len() as u64) as usize } else { 0 };
        Sender { conn, rest, read: 0, withheld, is_gone: false }
    }

    fn step(&mut self, node: &mut Node, random: &mut Random) {
        if self.is_gone {
            return;
        }
        // Permitted by docs/spec/limits.md#slow-connections: a sender that stalls is disconnected.
        if node.conns[self.conn].is_ended && self.withheld == 0 && node.bytes_sent(self.conn) < KIB {
            let text = node.text(self.conn);
            // Permitted by docs/spec/limits.md#client-memory: a sender is refused if it has waited too long, or its data does not fit.
            assert!(text.contains("WRS_CLIENT_MEMORY"), "a sender was disconnected with {text}");
        }
        if node.conns[self.conn].is_ended || random.below(5_000) == 0 {
            self.is_gone = true;
            return node.disconnect(self.conn);
        }
        let count = (1 + random.below(READ as u64) as usize).min(self.rest.len() - self.withheld);
        if !node.conns[self.conn].is_paused && count > 0 {
            self.read += count;
            node.write(self.conn, self.rest.split_to(count));
        }
    }

    /// The payload bytes that the node must be holding, at least.
    fn buffered(&self, node: &Node) -> usize {
        let is_over = self.is_gone || self.rest.is_empty() || node.conns[self.conn].is_ended;
        if is_over { 0 } else { self.read.saturating_sub(64) }
    }
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_byte_is_charged_and_no_sender_waits_forever() {
    let (paused, _) = run(QUICK_SEEDS);
    assert!(paused > 0, "the runs did not reach the limit");
}

#[test]
#[ignore = "long: scripts/test-long"]
fn every_byte_is_charged_and_no_sender_waits_forever_with_more_seeds() {
    let (paused, refused) = run(LONG_SEEDS);
    assert!(paused > 0 && refused > 0, "the runs did not reach the limit: {paused} pauses, {refused} refusals");
}

/// Returns how often connections were paused, and how many senders were refused.
fn run(seeds: Range<u64>) -> (usize, usize) {
    let (mut paused, mut refused) = (0, 0);
    for seed in seeds {
        let mut random = Random::new(seed);
        let mut node = Node::with(|config| (config.shards, config.ping_interval) = (3, None));
        let channel = node.create(r#"{"pattern":"echo"}"#);
        let mut senders: Vec<Sender> = (0..CLIENTS).map(|_| Sender::new(&mut node, &mut random, &channel)).collect();
        for _ in 0..2_500 {
            for sender in &mut senders {
                sender.step(&mut node, &mut random);
            }
            node.iterate(random.below(50));
            let buffered: usize = senders.iter().map(|sender| sender.buffered(&node)).sum();
            assert!((buffered..=LIMIT).contains(&node.memory.used()), "seed {seed}: {buffered} bytes are buffered");
            paused += node.conns.iter().filter(|conn| conn.is_paused).count();
        }
        for sender in &senders {
            let bytes = node.bytes_sent(sender.conn);
            refused += usize::from(bytes < KIB && node.text(sender.conn).contains("WRS_CLIENT_MEMORY"));
            if !sender.is_gone {
                assert!(!node.conns[sender.conn].is_paused, "seed {seed}: a sender is still paused");
                assert!(sender.withheld > 0 || bytes >= KIB, "seed {seed}: a message was not echoed");
                node.disconnect(sender.conn);
            }
        }
        node.run(2_000);
        assert_eq!(node.memory.used(), 0, "seed {seed}");
    }
    (paused, refused)
}
