//! The measured operations. Each call uses new channels, whose clients are on two relays however many there are.
//!
//! No client disconnects afterwards, because its departure would count towards a later measurement.

use std::io;

use serde_json::{Value, json};

use super::crowd::{Client, Crowd, Operation, event_of, subscribe};
use super::service::{Cost, HISTORY_MESSAGES, Namespace, Service};
use crate::relay::messages;

/// Channels are divided into groups that have the same clients. This many groups load each of up to 8 relays equally.
const GROUPS: usize = 8;
/// The operations on each channel, if many channels are used.
const REPEATS: usize = 4;

/// How many operations are in flight together.
#[derive(Clone, Copy)]
pub(crate) enum Pace {
    Single,
    /// One on each channel.
    Spread,
}

impl Pace {
    fn wave(self, channels: usize) -> usize {
        match self {
            Pace::Single => 1,
            Pace::Spread => channels,
        }
    }
}

/// Sends `wave` operations at a time, and then waits for `frames` frames for each that `counts` accepts.
fn in_waves(
    crowd: &mut Crowd,
    operations: &[Operation],
    wave: usize,
    frames: usize,
    counts: impl Fn(Client, &str) -> bool,
) -> io::Result<()> {
    for operations in operations.chunks(wave) {
        crowd.send(operations)?;
        crowd.expect(operations.len() * frames, &counts)?;
    }
    Ok(())
}

/// Connects one client for each group. `shift` selects which of the group's two relays it uses.
fn connect_groups(service: &mut Service, groups: usize, shift: usize, user: Option<&str>) -> io::Result<Vec<Client>> {
    (0..groups).map(|group| service.connect(group + shift, user)).collect()
}

/// One operation on each channel, from the client of its group.
fn on_each(clients: &[Client], channels: &[String], fields: &Value) -> Vec<Operation> {
    let operation = |(client, channel): (&Client, &String)| {
        let mut operation = fields.as_object().cloned().unwrap_or_default();
        operation.insert("channel".to_owned(), channel.as_str().into());
        (*client, operation.into())
    };
    clients.iter().cycle().zip(channels).map(operation).collect()
}

fn subscriptions(clients: &[Client], channels: &[String]) -> Vec<Operation> {
    clients.iter().cycle().zip(channels).map(|(client, channel)| subscribe(*client, channel)).collect()
}

/// A publish to a full history with one subscriber. It includes the copy, if the namespace has a feed.
pub(crate) fn publish(service: &mut Service, namespace: Namespace, count: usize, pace: Pace) -> io::Result<Cost> {
    let (channels, wave) = (service.new_channels(namespace, count), pace.wave(count));
    let (publishers, subscribers) =
        (connect_groups(service, GROUPS, 0, None)?, connect_groups(service, GROUPS, 1, None)?);
    let is_open = |client, frame: &str| subscribers.contains(&client) && event_of(frame) == "open";
    in_waves(&mut service.crowd, &subscriptions(&subscribers, &channels), count, 1, is_open)?;

    let to_all = |message| on_each(&publishers, &channels, &json!({ "op": "publish", "data": message }));
    let publishes = |each| messages().take(each).flat_map(to_all).collect::<Vec<_>>();
    let copies = 1 + usize::from(service.feed_reader(namespace).is_some());
    let is_message = |_, frame: &str| event_of(frame) == "message";
    in_waves(&mut service.crowd, &publishes(HISTORY_MESSAGES), count, copies, is_message)?;
    let measured = publishes(REPEATS);
    service.measure(measured.len(), |crowd| in_waves(crowd, &measured, wave, copies, is_message))
}

/// How visitors arrive in rooms.
#[derive(Clone, Copy)]
pub(crate) struct Visit {
    rooms: usize,
    groups: usize,
    /// The visitors of each room.
    visitors: usize,
    wave: usize,
}

impl Visit {
    /// One visitor at a time in each of many rooms.
    pub(crate) fn spread(rooms: usize) -> Visit {
        Visit { rooms, groups: GROUPS, visitors: REPEATS, wave: rooms }
    }

    /// All visitors of a few rooms at once, so that a relay can write their rows together.
    pub(crate) fn batched(operations: usize) -> Visit {
        Visit { rooms: REPEATS, groups: 1, visitors: operations.div_ceil(REPEATS), wave: usize::MAX }
    }

    pub(crate) fn with_visitors(self, visitors: usize) -> Visit {
        Visit { visitors, ..self }
    }
}

/// Rooms that have a resident on each of their two relays, and visitors who have connected.
pub(crate) struct Rooms {
    namespace: Namespace,
    wave: usize,
    channels: Vec<String>,
    residents: Vec<Client>,
    /// The connections of each visitor, one for each group.
    visitors: Vec<Vec<Client>>,
}

impl Rooms {
    pub(crate) fn open(service: &mut Service, namespace: Namespace, visit: Visit) -> io::Result<Rooms> {
        let (channels, mut residents) = (service.new_channels(namespace, visit.rooms), Vec::new());
        let ready = if namespace == Namespace::Plain { "open" } else { "presence" };
        for shift in 0..2 {
            let clients = connect_groups(service, visit.groups, shift, Some(&format!("resident-{shift}")))?;
            let is_ready = |client, frame: &str| clients.contains(&client) && event_of(frame) == ready;
            in_waves(&mut service.crowd, &subscriptions(&clients, &channels), visit.rooms, 1, is_ready)?;
            residents.extend(clients);
        }
        let connect = |number| connect_groups(service, visit.groups, 0, Some(&format!("visitor-{number}")));
        let visitors = (0..visit.visitors).map(connect).collect::<io::Result<_>>()?;
        Ok(Rooms { namespace, wave: visit.wave, channels, residents, visitors })
    }

    /// The subscription of a visitor. With presence, it ends when both residents have seen the `join`.
    pub(crate) fn join(&self, service: &mut Service) -> io::Result<Cost> {
        let frames = if self.namespace == Namespace::Plain { 1 } else { 3 };
        self.measure(service, &json!({ "op": "subscribe" }), frames, |client, frame| match event_of(frame) {
            "join" => self.residents.contains(&client) && frame.contains("visitor"),
            event => event == "open",
        })
    }

    pub(crate) fn set_state(&self, service: &mut Service) -> io::Result<Cost> {
        let operation = json!({ "op": "state", "state": { "typing": true } });
        self.measure(service, &operation, 2, |client, frame| self.is_state_at_resident(client, frame))
    }

    /// Visitors must have a state. Its removal shows their departure 3 seconds before the `leave`.
    pub(crate) fn leave(&self, service: &mut Service) -> io::Result<Cost> {
        let operation = json!({ "op": "unsubscribe" });
        self.measure(service, &operation, 2, |client, frame| self.is_state_at_resident(client, frame))
    }

    fn is_state_at_resident(&self, client: Client, frame: &str) -> bool {
        self.residents.contains(&client) && event_of(frame) == "state"
    }

    fn measure(
        &self,
        service: &mut Service,
        fields: &Value,
        frames: usize,
        counts: impl Fn(Client, &str) -> bool,
    ) -> io::Result<Cost> {
        let all: Vec<_> = self.visitors.iter().flat_map(|clients| on_each(clients, &self.channels, fields)).collect();
        service.measure(all.len(), |crowd| in_waves(crowd, &all, self.wave, frames, counts))
    }
}

/// The first subscription to a channel. It includes the record `occupied`, if the namespace has a feed.
pub(crate) fn occupy(service: &mut Service, namespace: Namespace, count: usize, pace: Pace) -> io::Result<Cost> {
    let (channels, clients) = (service.new_channels(namespace, count), connect_groups(service, GROUPS, 0, None)?);
    let (operations, frames) =
        (subscriptions(&clients, &channels), 1 + usize::from(service.feed_reader(namespace).is_some()));
    let counts = |_, frame: &str| event_of(frame) == "open" || frame.contains("wrs.feed.occupied");
    service.measure(count, |crowd| in_waves(crowd, &operations, pace.wave(count), frames, counts))
}
