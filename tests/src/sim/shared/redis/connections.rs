//! The clients' connections, with their subscriptions and the pushes that wait for them.

use std::collections::{BTreeMap, BTreeSet};

use crate::sim::shared::server::{ConnectionId, Pushed};

struct Connection {
    port: u16,
    topics: BTreeSet<String>,
    pushes: Vec<Pushed>,
}

#[derive(Default)]
pub(crate) struct Connections {
    open: BTreeMap<ConnectionId, Connection>,
    last_id: ConnectionId,
}

impl Connections {
    pub(crate) fn open(&mut self, port: u16) -> ConnectionId {
        self.last_id += 1;
        self.open.insert(self.last_id, Connection { port, topics: BTreeSet::new(), pushes: Vec::new() });
        self.last_id
    }

    pub(crate) fn close(&mut self, id: ConnectionId) {
        self.open.remove(&id);
    }

    pub(crate) fn close_all(&mut self, port: u16) {
        self.open.retain(|_, connection| connection.port != port);
    }

    /// The open connections to one port belong to another from now on.
    pub(crate) fn move_all(&mut self, from: u16, to: u16) {
        for connection in self.open.values_mut().filter(|connection| connection.port == from) {
            connection.port = to;
        }
    }

    /// `None` if the connection is closed.
    pub(crate) fn port(&self, id: ConnectionId) -> Option<u16> {
        self.open.get(&id).map(|connection| connection.port)
    }

    /// Queues a push, and changes the subscriptions as it says.
    pub(crate) fn push(&mut self, id: ConnectionId, push: Pushed) {
        let connection = self.open.get_mut(&id).unwrap();
        match &push {
            Pushed::Subscribed(topic) => _ = connection.topics.insert(topic.clone()),
            Pushed::Unsubscribed(topic) => _ = connection.topics.remove(topic),
            Pushed::Message(..) | Pushed::Fence => {}
        }
        connection.pushes.push(push);
    }

    pub(crate) fn take_pushes(&mut self, id: ConnectionId) -> Vec<Pushed> {
        self.open.get_mut(&id).map(|connection| std::mem::take(&mut connection.pushes)).unwrap_or_default()
    }

    pub(crate) fn subscribers(&self, port: u16, topic: &str) -> usize {
        self.open.values().filter(|connection| connection.port == port && connection.topics.contains(topic)).count()
    }

    /// Returns the number of subscribers.
    pub(crate) fn publish(&mut self, port: u16, topic: &str, payload: &[u8]) -> usize {
        let subscribers =
            self.open.values_mut().filter(|connection| connection.port == port && connection.topics.contains(topic));
        subscribers
            .map(|connection| connection.pushes.push(Pushed::Message(topic.to_owned(), payload.to_vec())))
            .count()
    }

    /// Ends subscriptions without being asked.
    pub(crate) fn unsubscribe(&mut self, port: u16, ends: impl Fn(&str) -> bool) {
        for Connection { topics, pushes, .. } in self.open.values_mut().filter(|connection| connection.port == port) {
            pushes.extend(topics.extract_if(.., |topic| ends(topic)).map(Pushed::Unsubscribed));
        }
    }
}
