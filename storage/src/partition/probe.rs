//! Keeps Raft's probes small.

use wrs_raft::{Body, Entries, Message, ProgressState, Raft};

/// Removes the entries from an append that only looks for the end of a follower's log.
///
/// Raft repeats such a probe whenever the follower responds to a heartbeat. Heartbeats overtake appends, so the copies would fill a slow
/// link before the first had arrived. An empty probe gets an equivalent response, after which Raft sends the entries once.
pub(super) fn without_payload(raft: &Raft, mut message: Message) -> Message {
    if let Body::Append { entries, .. } = &mut message.body
        && raft.progress().get(message.to).is_some_and(|progress| progress.state == ProgressState::Probe)
        && entries.payload_bytes() > 0
    {
        *entries = Entries::none();
    }
    message
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use wrs_raft::{Action, Boot, Config, Input, NodeId, Ticket, Time};

    use super::*;

    const PAYLOAD_BYTES: u64 = 100_000;

    /// Two voters. Appends wait in `slow` until they are released, and all other messages arrive at once.
    struct Pair {
        nodes: [Raft; 2],
        now: Time,
        slow: VecDeque<Message>,
        payload_bytes: u64,
    }

    impl Pair {
        fn step(&mut self, node: usize, input: Input) {
            let mut actions = Vec::new();
            self.nodes[node].handle(self.now, input, &mut actions);
            let strip = |action| match action {
                Action::Send(message) => Action::Send(without_payload(&self.nodes[node], message)),
                action => action,
            };
            for action in actions.into_iter().map(strip).collect::<Vec<_>>() {
                match action {
                    Action::Persist(record) => self.step(node, Input::Persisted { record: record.id }),
                    Action::Send(message) => match &message.body {
                        Body::Append { entries, .. } => {
                            self.payload_bytes += entries.payload_bytes();
                            self.slow.push_back(message);
                        }
                        _ => self.step(1 - node, Input::Receive(message)),
                    },
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn heartbeats_that_overtake_a_probe_do_not_repeat_its_entries() {
        let start = |id| {
            let config = Config { apply_at_once: true, ..Config::new(NodeId(id)) };
            Raft::new(config, Boot::found([NodeId(1), NodeId(2)]), Time::ZERO).unwrap()
        };
        let mut pair = Pair { nodes: [1, 2].map(start), now: Time::ZERO, slow: VecDeque::new(), payload_bytes: 0 };
        pair.step(0, Input::Campaign);
        pair.step(0, Input::Propose { ticket: Ticket(1), payload: vec![0; PAYLOAD_BYTES as usize].into() });
        while pair.slow.len() < 10 {
            pair.now = pair.nodes[0].deadline().unwrap();
            pair.step(0, Input::Timeout);
        }
        while let Some(append) = pair.slow.pop_front() {
            pair.step(1, Input::Receive(append));
        }
        assert_eq!((pair.nodes[1].log().committed(), pair.payload_bytes), (3, PAYLOAD_BYTES));
    }
}
