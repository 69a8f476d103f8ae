//! One node or three relays, with their clients, their backend and the endpoints of their webhooks.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::host::{UrlRequest, UrlResponse};

use super::action::{Action, RELAYS, Request};
use super::aliases::Aliases;
use super::client::{Client, parse_head, parse_text};
use super::observations::{Observations, Receiver};
use super::settings::{self, BACKEND};
use crate::backend::Memberships;
use crate::kit::client::frame;
use crate::kit::node::{Identity, Node};
use crate::sim::random::Random;
use crate::sim::shared::redis::{Engine, Kind};
use crate::sim::shared::relay::Fleet;

/// An endpoint whose host starts with this responds with 410, which deletes its webhook.
pub(crate) const GONE: &str = "gone";

enum Servers {
    Node(Box<Node>),
    Relays(Box<Fleet<Engine>>),
}

impl Servers {
    fn count(&self) -> usize {
        if matches!(self, Servers::Node(_)) { 1 } else { RELAYS }
    }

    /// The one node stands for every relay.
    fn node(&mut self, relay: usize) -> &mut Node {
        match self {
            Servers::Node(node) => node,
            Servers::Relays(fleet) => &mut fleet.relays[relay].node,
        }
    }
}

pub(crate) struct Deployment {
    servers: Servers,
    namespaces: Value,
    clients: BTreeMap<usize, Client>,
    backend: Memberships,
    pub aliases: Aliases,
    /// What has not been compared yet.
    pub observations: Observations,
}

impl Deployment {
    pub(crate) fn node() -> Self {
        let variables = settings::variables(&settings::namespaces(), false);
        let variables: Vec<&str> = variables.iter().map(String::as_str).collect();
        let identity = Identity { shards: 1, key: [7; 32], started: Duration::ZERO };
        let mut node = Node::start_as(&variables, identity, |_| ());
        node.responds_to_pings = true;
        Deployment::new(Servers::Node(Box::new(node)))
    }

    pub(crate) fn relays(kind: Kind, mut random: Random) -> Self {
        let variables = settings::variables(&settings::namespaces(), true);
        let variables: Vec<&str> = variables.iter().map(String::as_str).collect();
        let mut fleet = Fleet::new(Engine::new(kind));
        for _ in 0..RELAYS {
            fleet.add(&variables, random.between(1, 2) as u16, Random::new(random.bits()));
        }
        Deployment::new(Servers::Relays(Box::new(fleet)))
    }

    fn new(servers: Servers) -> Self {
        Deployment {
            servers,
            namespaces: settings::namespaces(),
            clients: BTreeMap::new(),
            backend: Memberships::default(),
            aliases: Aliases::default(),
            observations: Observations::default(),
        }
    }

    /// Starts an action. [`super::pair`] performs those that need time.
    pub(crate) fn apply(&mut self, action: &Action) {
        match action {
            Action::Request(request) => {
                let client = self.open(request);
                self.clients.insert(request.client, client);
            }
            Action::Send { client, texts } => {
                let mut bytes = Vec::new();
                for text in texts {
                    frame(&mut bytes, 0x81, self.aliases.resolve(text).as_bytes(), [1, 2, 3, 4]);
                }
                if let Some(client) = self.clients.get(client) {
                    self.servers.node(client.relay).write(client.conn, &bytes);
                }
            }
            Action::Disconnect { client } => {
                if let Some(client) = self.clients.remove(client) {
                    self.servers.node(client.relay).disconnect(client.conn);
                }
            }
            Action::SetRights { user, channel, rights } => self.backend.set(user, channel, rights),
            Action::Edit { namespace, field, value } => {
                self.namespaces[namespace][field] = value.clone();
                let reload = settings::reload(&self.namespaces, matches!(self.servers, Servers::Relays(_)));
                for relay in 0..self.servers.count() {
                    self.servers.node(relay).reload(&reload);
                }
            }
            Action::CutOff { relay, is_cut_off } => {
                if let Servers::Relays(fleet) = &mut self.servers {
                    fleet.relays[*relay].faults().is_cut_off = *is_cut_off;
                }
            }
            Action::DropEntry { .. } | Action::Wait { .. } => {}
        }
    }

    /// Sends a request whose response is not observed.
    pub(crate) fn open(&mut self, request: &Request) -> Client {
        let text = request.encode(|text| self.aliases.resolve(text));
        Client::open(self.servers.node(request.relay), request.relay, request.channel(), &text)
    }

    pub(crate) fn response(&mut self, client: &mut Client) -> Option<Value> {
        client.receive(self.servers.node(client.relay)).pop()
    }

    pub(crate) fn is_waiting(&self, client: usize) -> bool {
        self.clients.get(&client).is_some_and(Client::is_waiting)
    }

    pub(crate) fn is_polled(&self, relay: usize, channel: &str) -> bool {
        self.clients.values().any(|client| client.is_waiting() && client.relay == relay && client.channel == channel)
    }

    /// Whether the first server has created or deleted a channel since the last call.
    pub(crate) fn has_catalogue_changed(&mut self) -> bool {
        let log = std::mem::take(&mut self.servers.node(0).log);
        log.iter().any(|event| matches!(*event, "channel-created" | "channel-deleted"))
    }

    pub(crate) fn advance(&mut self, millis: u64) {
        match &mut self.servers {
            Servers::Node(node) => node.advance(Duration::from_millis(millis)),
            Servers::Relays(fleet) => fleet.advance(millis),
        }
        self.settle();
    }

    /// Runs only one relay and the engine, so that the next request can overtake what the other relays have to do.
    pub(crate) fn settle_relay(&mut self, relay: usize) {
        if let Servers::Relays(fleet) = &mut self.servers {
            while fleet.relays[relay].exchange(&mut fleet.engine) {}
        }
        self.collect();
    }

    /// Runs until nothing more happens at the present time.
    pub(crate) fn settle(&mut self) {
        loop {
            if let Servers::Relays(fleet) = &mut self.servers {
                fleet.settle();
            }
            self.collect();
            let has_responded = self.respond_to_calls();
            let has_requests =
                (0..self.servers.count()).any(|relay| !self.servers.node(relay).engine_requests.is_empty());
            if !has_responded && !has_requests {
                return;
            }
        }
    }

    fn collect(&mut self) {
        self.clients.retain(|number, client| {
            for value in client.receive(self.servers.node(client.relay)) {
                self.observations.add(Receiver::Client(*number), &client.channel, value);
            }
            !client.has_ended()
        });
    }

    /// Returns whether there were any.
    fn respond_to_calls(&mut self) -> bool {
        let mut has_responded = false;
        for relay in 0..self.servers.count() {
            while let Some(call) = self.servers.node(relay).calls.pop_front() {
                let response = match call.request.host.as_str() {
                    BACKEND => self.backend.respond(&call.request),
                    _ => self.receive_webhook(&call.request),
                };
                self.servers.node(relay).respond(&call, Ok(response));
                has_responded = true;
            }
        }
        has_responded
    }

    fn receive_webhook(&mut self, request: &UrlRequest) -> UrlResponse {
        let body = parse_text(&request.bytes[1]);
        let values = match body["type"].as_str() {
            // How many messages a batch has depends on when they arrive.
            Some("messages") => body["data"].as_array().unwrap().clone(),
            Some("message") => vec![body["data"].clone()],
            Some(kind) => vec![json!({"event": kind, "data": body["data"]})],
            None => {
                let head = parse_head(&String::from_utf8_lossy(&request.bytes[0]));
                vec![json!({"raw": body, "headers": head["headers"]})]
            }
        };
        for value in values {
            self.observations.add(Receiver::Webhook(request.host.clone()), "", value);
        }
        UrlResponse { status: if request.host.starts_with(GONE) { 410 } else { 200 }, ..UrlResponse::default() }
    }
}
