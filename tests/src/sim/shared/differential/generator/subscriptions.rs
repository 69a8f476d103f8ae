//! Steps that read, subscribe, or change a connection.

use serde_json::{Value, json};

use super::{Connection, FEEDS, Generator, Transport};
use crate::sim::shared::differential::action::{Action, CHANGING_USER, Caller, Request, Step};
use crate::sim::shared::differential::settings::initial_count;

/// This is below `max-clients-per-user`, which applies per relay.
const CONNECTIONS_MAX: usize = 10;
const WILDCARD: &str = "news:*";

impl Generator {
    fn open(&mut self, transport: Transport, request: Request) -> Option<Step> {
        let is_changing = |caller| matches!(caller, Caller::User { name: CHANGING_USER, .. });
        let is_second = is_changing(request.caller) && self.connections.iter().any(|open| is_changing(open.caller));
        if is_second || self.connections.len() >= CONNECTIONS_MAX {
            return None;
        }
        let caller = request.caller;
        let channel = request.channel().to_owned();
        let action = self.send(request);
        self.connections.push(Connection { client: self.last_number, transport, caller, channel, id: None });
        Some(vec![action])
    }

    fn multiplexed(&mut self) -> Option<Connection> {
        self.connection(|open| open.transport == Transport::Multiplexed)
    }

    fn operation(&mut self, connection: &Connection, mut operation: Value) -> Option<Step> {
        operation["id"] = self.number().into();
        Some(vec![Action::Send { client: connection.client, texts: vec![operation.to_string()] }])
    }

    pub(super) fn read(&mut self) -> Option<Step> {
        let channel = self.channel_or_feed();
        let mut query = format!("since={}", self.position(channel));
        if FEEDS.contains(&channel) {
            query += "&limit=1000";
        } else {
            query += self.pick(&["", "", "&limit=2", "&order=newest", "&order=newest&limit=2"]);
            if let Some(cursor) = self.cursors.get(channel).and_then(|cursors| self.random.pick(cursors)).cloned()
                && self.one_in(8)
            {
                query = format!("order=newest&before={cursor}");
            }
        }
        let caller = self.caller(channel);
        Some(vec![self.send(Request::new(caller, format!("GET /channels/{channel}/messages?{query}")))])
    }

    pub(super) fn long_poll(&mut self) -> Option<Step> {
        let channel = self.channel();
        let target = format!("GET /channels/{channel}/messages?since={}&wait=10s", self.position(channel));
        let caller = self.caller(channel);
        self.open(Transport::LongPoll, Request::new(caller, target))
    }

    pub(super) fn describe(&mut self) -> Option<Step> {
        let channel = self.channel_or_feed();
        let route =
            self.pick(&["", "", "?may=true", if FEEDS.contains(&channel) { "/occupancy" } else { "/presence" }]);
        let caller = self.caller(channel);
        Some(vec![self.send(Request::new(caller, format!("GET /channels/{channel}{route}")))])
    }

    pub(super) fn subscribe_to_one(&mut self) -> Option<Step> {
        let channel = self.channel_or_feed();
        let caller = self.caller(channel);
        let since = self.position(channel);
        let request = |route: &str| Request::new(caller, format!("GET /channels/{channel}/{route}since={since}"));
        // The other transports do not show a record's source, by which it is ordered.
        match if FEEDS.contains(&channel) { 0 } else { self.random.below(4) } {
            0 => self.open(Transport::Stream, request("stream?")),
            1 => self.open(Transport::Stream, request("events?retry=1s&")),
            2 => self.open(Transport::Socket, request("connect?echo=false&")),
            _ => self.open(Transport::Socket, request("connect?").header("Sec-WebSocket-Protocol", "wrs.cursor")),
        }
    }

    pub(super) fn connect(&mut self) -> Option<Step> {
        let channel = self.channel();
        let caller = self.caller(channel);
        if self.one_in(4) && !self.channels.iter().any(|channel| self.has_uncertain_presence(channel)) {
            let channels = if self.random.coin() { WILDCARD.to_owned() } else { self.channels.join(",") };
            return self
                .open(Transport::Stream, Request::new(caller, format!("GET /stream?channels={channels}&since=-1")));
        }
        self.open(Transport::Multiplexed, Request::new(caller, "GET /connect?keys=strict"))
    }

    fn wants_wildcard(&mut self) -> bool {
        self.channels.iter().any(|channel| channel.starts_with("news:")) && self.one_in(3)
    }

    pub(super) fn subscribe(&mut self) -> Option<Step> {
        let Some(connection) = self.multiplexed() else { return self.connect() };
        let operation = if self.wants_wildcard() {
            json!({"op": "subscribe", "channel": WILDCARD, "since": self.pick(&["now", "-1"])})
        } else {
            let channel = if connection.caller == Caller::Operator { self.channel_or_feed() } else { self.channel() };
            if self.has_uncertain_presence(channel) {
                return None;
            }
            let state = if self.one_in(4) { self.number().into() } else { Value::Null };
            let since = self.position(channel);
            json!({"op": "subscribe", "channel": channel, "since": since, "echo": !self.one_in(4), "state": state})
        };
        self.operation(&connection, operation)
    }

    pub(super) fn unsubscribe(&mut self) -> Option<Step> {
        let connection = self.multiplexed()?;
        let channel = if self.wants_wildcard() { WILDCARD } else { self.channel() };
        self.note_departure();
        self.operation(&connection, json!({"op": "unsubscribe", "channel": channel}))
    }

    pub(super) fn disconnect(&mut self) -> Option<Step> {
        let client = self.connection(|_| true)?.client;
        Some(vec![self.disconnect_client(client)])
    }

    pub(super) fn disconnect_client(&mut self, client: usize) -> Action {
        self.connections.retain(|open| open.client != client);
        self.note_departure();
        Action::Disconnect { client }
    }

    pub(super) fn set_state(&mut self) -> Option<Step> {
        let connection = self.connection(|open| matches!(open.caller, Caller::User { .. }))?;
        let channel = *self.channels.iter().find(|channel| channel.starts_with("room:"))?;
        let state = if self.one_in(5) { Value::Null } else { self.number().into() };
        if connection.transport == Transport::Multiplexed && !self.one_in(3) {
            return self.operation(&connection, json!({"op": "state", "channel": channel, "state": state}));
        }
        let request = Request::new(connection.caller, format!("PUT /connections/{}/state", connection.id?));
        Some(vec![self.send(request.body(json!({"channel": channel, "state": state})))])
    }

    pub(super) fn refresh_token(&mut self) -> Option<Step> {
        let connection = self.connection(|open| open.caller != Caller::Operator)?;
        let caller = match connection.caller {
            Caller::User { name, .. } if !self.one_in(5) => self.with_token(name),
            _ => self.with_token("ada"),
        };
        if connection.transport == Transport::Multiplexed && self.random.coin() {
            return self.operation(&connection, json!({"op": "token", "token": caller.token()}));
        }
        Some(vec![self.send(Request::new(caller, format!("PUT /connections/{}/token", connection.id?)))])
    }

    /// One relay reads more existing channels for a user than that user may create.
    pub(super) fn read_beyond_creation_quotas(&mut self) -> [Step; 2] {
        let count = initial_count("maxChannelsPerUser").max(initial_count("max-create-rate")) + 5;
        let channels: Vec<_> = (0..count).map(|number| format!("room:many:{number}")).collect();
        let body = json!({"messages": [{"channels": channels, "data": "hi"}]});
        let mut publish = Request::new(Caller::Operator, "POST /messages").body(body);
        publish.client = self.number();
        let reads = channels.iter().map(|channel| {
            let mut request =
                Request::new(Caller::user("eve"), format!("GET /channels/{channel}/messages")).on_relay(1);
            request.client = self.number();
            Action::Request(request)
        });
        [vec![Action::Request(publish)], reads.collect()]
    }
}
