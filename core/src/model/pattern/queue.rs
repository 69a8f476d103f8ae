//! The round-robin queue of push-pull and fan-in-out channels: the head receives a message and moves to the tail.
//!
//! Each move to the tail assigns an increasing *position*, from which a new owner can rebuild the order. Distribution
//! is exact while membership is stable: of k·n messages from outside the queue, each of n members receives k.

use std::collections::BTreeMap;

use crate::base::id::ClientId;

/// The assignment of one message, with the resulting queue positions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// The recipient.
    pub client: ClientId,
    /// The recipient's new position.
    pub position: u64,
    /// The sender's new position, if it was at the head and was moved to the tail first.
    pub passed: Option<u64>,
}

/// A node of the linked list.
#[derive(Debug, Clone, Copy)]
struct Node {
    client: ClientId,
    /// The indices of its neighbours.
    prev: Option<usize>,
    next: Option<usize>,
}

/// Clients in round-robin order. Allocated on first use, because most channels have no queue.
#[derive(Debug, Default, Clone)]
pub(crate) struct Queue(Option<Box<List>>);

impl Queue {
    /// Rebuilds a queue from the positions that a previous owner assigned.
    #[cfg(test)]
    pub(crate) fn restore(mut stamped: Vec<(u64, ClientId)>) -> Self {
        stamped.sort_unstable();
        let mut queue = Queue::default();
        for (position, client) in stamped {
            queue.restore_next(client, position);
        }
        queue
    }

    /// Appends a client, which retains its position unless that is a duplicate.
    pub(crate) fn restore_next(&mut self, client: ClientId, position: u64) {
        let list = self.0.get_or_insert_default();
        list.next_position = list.next_position.max(position);
        list.push_back(client);
    }

    /// Moves or adds a client to the tail and returns its new position.
    pub(crate) fn move_to_tail(&mut self, client: ClientId) -> u64 {
        self.0.get_or_insert_default().push_back(client)
    }

    /// Removes a client, if present.
    pub(crate) fn remove(&mut self, client: ClientId) {
        if let Some(list) = &mut self.0 {
            list.remove(client);
        }
    }

    /// Assigns the next message of `sender`, or returns `None` if the queue is empty. A sender at the head moves to the
    /// tail first, so it receives its own message only if it is the only member.
    pub(crate) fn choose(&mut self, sender: ClientId) -> Option<Assignment> {
        self.0.as_mut()?.choose(sender)
    }

    /// Assigns the next request of `sender` to another client. Returns `None` if there is none.
    pub(crate) fn choose_other(&mut self, sender: ClientId) -> Option<Assignment> {
        let list = self.0.as_mut()?;
        if list.index.len() == 1 && list.head()?.1 == sender {
            return None;
        }
        list.choose(sender)
    }

    /// Advances the queue by `times` full rounds, which consumes positions but leaves the order unchanged.
    pub(crate) fn skip_rounds(&mut self, times: usize) {
        if let Some(list) = &mut self.0 {
            list.next_position = list.next_position.saturating_add((times * list.index.len()) as u64);
        }
    }

    /// Returns the number of clients.
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |list| list.index.len())
    }
}

/// A linked list in a slab, so that an assignment needs no lookup. The index serves insertion and removal.
#[derive(Debug, Default, Clone)]
struct List {
    nodes: Vec<Node>,
    free: Vec<usize>,
    head: Option<usize>,
    tail: Option<usize>,
    index: BTreeMap<ClientId, usize>,
    next_position: u64,
}

impl List {
    fn push_back(&mut self, client: ClientId) -> u64 {
        if let Some(at) = self.index.get(&client).copied() {
            return self.move_to_tail(at);
        }
        let node = Node { client, prev: None, next: None };
        let at = self.free.pop().unwrap_or(self.nodes.len());
        match self.nodes.get_mut(at) {
            Some(free) => *free = node,
            None => self.nodes.push(node),
        }
        self.index.insert(client, at);
        self.append(at)
    }

    fn remove(&mut self, client: ClientId) {
        if let Some(at) = self.index.remove(&client) {
            self.unlink(at);
            self.free.push(at);
        }
    }

    fn choose(&mut self, sender: ClientId) -> Option<Assignment> {
        let (mut at, mut client) = self.head()?;
        let mut passed = None;
        if client == sender && self.index.len() > 1 {
            passed = Some(self.move_to_tail(at));
            (at, client) = self.head()?;
        }
        let position = self.move_to_tail(at);
        if client.is_once() {
            self.remove(client);
        }
        Some(Assignment { client, position, passed })
    }

    fn head(&self) -> Option<(usize, ClientId)> {
        self.head.and_then(|at| Some((at, self.nodes.get(at)?.client)))
    }

    fn move_to_tail(&mut self, at: usize) -> u64 {
        self.unlink(at);
        self.append(at)
    }

    fn unlink(&mut self, at: usize) {
        debug_assert!(at < self.nodes.len(), "node {at} does not exist");
        let Some(Node { prev, next, .. }) = self.nodes.get(at).copied() else { return };
        match prev.and_then(|prev| self.nodes.get_mut(prev)) {
            Some(node) => node.next = next,
            None => self.head = next,
        }
        match next.and_then(|next| self.nodes.get_mut(next)) {
            Some(node) => node.prev = prev,
            None => self.tail = prev,
        }
    }

    /// Links an unlinked node at the tail and returns its position.
    fn append(&mut self, at: usize) -> u64 {
        let prev = self.tail.replace(at);
        match prev.and_then(|prev| self.nodes.get_mut(prev)) {
            Some(node) => node.next = Some(at),
            None => self.head = Some(at),
        }
        if let Some(node) = self.nodes.get_mut(at) {
            *node = Node { client: node.client, prev, next: None };
        }
        let position = self.next_position;
        self.next_position = position.saturating_add(1);
        position
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use proptest::prelude::*;

    use super::*;
    use crate::base::id::{NodeSession, ShardId};

    fn client(serial: u64) -> ClientId {
        ClientId { session: NodeSession(1), shard: ShardId(0), serial }
    }

    #[test]
    fn messages_from_outside_are_distributed_evenly() {
        let mut queue = Queue::default();
        for n in 0..5 {
            queue.move_to_tail(client(n));
        }
        let mut got = [0; 5];
        for _ in 0..35 {
            got[queue.choose(client(99)).unwrap().client.serial as usize] += 1;
        }
        assert_eq!(got, [7; 5]);
    }

    #[test]
    fn a_sender_gets_its_own_message_only_when_alone() {
        let mut queue = Queue::default();
        let chosen = |assignment: Option<Assignment>| assignment.map(|assignment| assignment.client);
        assert_eq!(queue.choose(client(1)), None);
        queue.move_to_tail(client(1));
        assert_eq!(chosen(queue.choose(client(1))), Some(client(1)));
        assert_eq!(queue.choose_other(client(1)), None);
        queue.move_to_tail(client(2));
        for _ in 0..10 {
            assert_eq!(chosen(queue.choose(client(1))), Some(client(2)));
            assert_eq!(chosen(queue.choose_other(client(1))), Some(client(2)));
        }
    }

    #[test]
    fn one_shot_client_is_assigned_once() {
        let mut queue = Queue::default();
        queue.move_to_tail(client(1).once());
        queue.move_to_tail(client(2));
        let served = [(); 3].map(|()| queue.choose(client(99)).unwrap().client);
        assert_eq!(served, [client(1).once(), client(2), client(2)]);
    }

    #[test]
    fn new_owner_restores_the_order_from_positions() {
        let mut queue = Queue::default();
        let mut positions: BTreeMap<ClientId, u64> =
            (0..5).map(|n| (client(n), queue.move_to_tail(client(n)))).collect();
        for step in 0..100u64 {
            let sender = client(step % 7);
            let assignment = queue.choose(sender).unwrap();
            positions.insert(assignment.client, assignment.position);
            if let Some(position) = assignment.passed {
                // If the sender is also the recipient, the recipient's position is the later one.
                positions.entry(sender).and_modify(|old| *old = position.max(*old));
            }
            let mut other = Queue::restore(positions.iter().map(|(client, position)| (*position, *client)).collect());
            assert_eq!(other.choose(client(99)).unwrap().client, queue.clone().choose(client(99)).unwrap().client);
        }
    }

    #[test]
    fn duplicate_positions_lose_no_client() {
        let mut queue = Queue::restore(vec![(7, client(2)), (3, client(1)), (7, client(3))]);
        let served: Vec<_> = (0..4).filter_map(|_| queue.choose(client(99))).collect();
        assert_eq!(served.iter().map(|assignment| assignment.client.serial).collect::<Vec<_>>(), [1, 2, 3, 1]);
        assert!(served.iter().all(|assignment| assignment.position > 8), "{served:?}");
    }

    proptest! {
        /// The model is a plain list whose head moves to the end after each assignment.
        #[test]
        fn matches_a_list_model(steps in proptest::collection::vec((0u8..3, 0u64..6), 0..200)) {
            let mut queue = Queue::default();
            let mut model: VecDeque<ClientId> = VecDeque::new();
            for (step, n) in steps {
                let who = client(n);
                match step {
                    0 => { queue.move_to_tail(who); model.retain(|c| *c != who); model.push_back(who); }
                    1 => { queue.remove(who); model.retain(|c| *c != who); }
                    _ => {
                        if model.len() > 1 && model.front() == Some(&who) { model.rotate_left(1); }
                        let expected = model.front().copied();
                        if !model.is_empty() { model.rotate_left(1); }
                        prop_assert_eq!(queue.choose(who).map(|assignment| assignment.client), expected);
                    }
                }
                prop_assert_eq!(queue.len(), model.len());
                prop_assert_eq!(queue.len() == 0, model.is_empty());
            }
        }
    }
}
