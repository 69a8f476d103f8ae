//! The heap memory of idle connections, subscriptions, channels and stored messages.

use wrs_core::unstable::codec::message::Kind;

use super::node::{Channel, Failure, Node, masked};
use crate::counting::Tally;

/// The number of objects that a measurement averages over.
const CLIENTS: usize = 4_096;

/// A kind of long-lived object, and its memory budget.
#[derive(Clone, Copy, Debug)]
pub struct Holding {
    /// The description in the report.
    pub name: &'static str,
    /// The budget per object in bytes, including its share of tables.
    pub bytes_max: i64,
    /// Measures the bytes per object.
    pub measure: fn() -> Result<i64, Failure>,
}

/// All measured kinds of objects.
pub const HOLDINGS: &[Holding] = &[
    Holding { name: "an idle client of a channel", bytes_max: 512, measure: client },
    Holding { name: "a further subscription to an active channel", bytes_max: 256, measure: subscription },
    Holding { name: "an idle connection between two requests", bytes_max: 256, measure: connection },
    Holding { name: "a channel that nobody has joined", bytes_max: 608, measure: channel },
    Holding { name: "a message of 64 B in a history", bytes_max: 512, measure: || message(1) },
    Holding { name: "a message of 64 B in a history, 32 per read", bytes_max: 512, measure: || message(32) },
];

/// Calls `add` `CLIENTS` times, and returns the mean growth of the heap per call.
fn each(mut add: impl FnMut() -> Result<(), Failure>) -> Result<i64, Failure> {
    let before = Tally::so_far();
    for _ in 0..CLIENTS {
        add()?;
    }
    Ok(Tally::so_far().since(before).live / CLIENTS as i64)
}

fn client() -> Result<i64, Failure> {
    let mut node = Node::new(1, false);
    let (room, _) = node.room("pub-sub", 0, [""], "")?;
    each(|| node.join(0, &room, "", "").map(|_| ()))
}

/// One of 20 subscriptions that each multiplexed connection adds to its first.
fn subscription() -> Result<i64, Failure> {
    const FURTHER: usize = 20;
    const CONNECTIONS: usize = CLIENTS / 8;
    let mut node = Node::new(1, false);
    let channels: Vec<_> =
        (0..=FURTHER).map(|_| Ok(node.room("pub-sub", 0, [""], "")?.0)).collect::<Result<_, Failure>>()?;
    let conns: Vec<_> = (0..CONNECTIONS).map(|_| node.multiplex(0, &channels)).collect::<Result<_, _>>()?;
    let mut subscribe = |channels: &[Channel]| {
        conns.iter().try_for_each(|conn| channels.iter().try_for_each(|channel| node.subscribe(*conn, channel)))
    };
    let (first, further) = channels.split_at(1);
    subscribe(first)?;
    let before = Tally::so_far();
    subscribe(further)?;
    Ok(Tally::so_far().since(before).live / (CONNECTIONS * FURTHER) as i64)
}

fn connection() -> Result<i64, Failure> {
    let mut node = Node::new(1, false);
    each(|| {
        let conn = node.open(0);
        let response = node.ask(conn, b"GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n");
        if response.starts_with("HTTP/1.1 200 ") { Ok(()) } else { Err(response) }
    })
}

fn channel() -> Result<i64, Failure> {
    let mut node = Node::new(1, false);
    let conn = node.open(0);
    node.create(conn, "pub-sub")?;
    each(|| node.create(conn, "pub-sub").map(|_| ()))
}

/// Measures a message in a history, when `batch` messages arrive in each read.
fn message(batch: usize) -> Result<i64, Failure> {
    let mut node = Node::new(1, false);
    let room = node.create_with_history(CLIENTS + batch)?;
    let sender = node.join(0, &room, "&echo=false", "")?.conn;
    let read = masked(Kind::Text, &[b'f'; 64]).repeat(batch);
    node.turn(sender, &read);
    let before = Tally::so_far();
    for _ in 0..CLIENTS / batch {
        node.turn(sender, &read);
    }
    Ok(Tally::so_far().since(before).live / CLIENTS as i64)
}
