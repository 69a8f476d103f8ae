//! A node is cut off while it has requests at every stage. Invariant: each gets a response, and one that gets 503 has had no effect.

use serde_json::json;

use super::{Stage, with_token};
use crate::sim::cluster::durable::connection::{Connection, SocketEvent};
use crate::sim::{MILLI, Partition, SECOND};

/// The requests of each kind. Together they take longer than a change needs for all its stages.
const REQUESTS: usize = 30;
const INTERVAL: u64 = 2 * MILLI;

fn interrupt(stage: &mut Stage, fault: impl FnOnce(&mut Stage) -> Result<(), String>) -> Result<(), String> {
    let settings = json!({"pattern": "pub-sub", "history": true});
    let (rooms, hooked) = (stage.create(&settings)?, stage.create(&settings)?);
    let (service, survivor) = ("/channels/service:a", stage.survivor);
    stage.request(&format!("PUT {service}"), r#"{"pattern":"req-repl"}"#)?;
    let mut worker = Connection::websocket(stage.world(), survivor, &with_token(&format!("{service}/connect")), "");
    stage.driver.step(SECOND)?;

    // Each request has a mark, which its effect contains.
    let mut pending = Vec::new();
    for (number, (room, hooked)) in rooms.iter().zip(&hooked).cycle().take(REQUESTS).enumerate() {
        let [message, request, hook, name] =
            ["message", "request", "hook", "name"].map(|kind| format!("{kind}-{number:02}"));
        let webhook = json!({"url": format!("http://receiver.example/{hook}"), "verify": false});
        for (line, body, mark) in [
            (format!("POST {room}/messages"), message.clone(), message),
            (format!("POST {service}/requests?wait=12s"), request.clone(), request),
            (format!("POST {hooked}/hooks"), webhook.to_string(), hook),
            (format!("PUT /channels/room:{name}"), settings.to_string(), name),
        ] {
            let target = stage.victim_shard();
            pending.push((stage.send(target, &line, &body), mark));
        }
        stage.driver.step(INTERVAL)?;
    }
    fault(stage)?;

    let mut effects = stage.request("GET /channels", "")?.to_string();
    for (room, hooked) in rooms.iter().zip(&hooked) {
        effects += &stage.request(&format!("GET {room}/messages"), "")?.to_string();
        effects += &stage.request(&format!("GET {hooked}/hooks"), "")?.to_string();
    }
    while let Some(SocketEvent::Text(request)) = worker.next_event(stage.world())? {
        effects += &request;
    }
    let mut wrong = Vec::new();
    for (connection, mark) in pending {
        match (stage.reply(connection)?.status, effects.contains(&mark)) {
            (200 | 201, true) | (503, false) => {}
            // Permitted by docs/errors.md#status-codes: the outcome is unknown after 504.
            (504, _) => {}
            (status, has_effect) => wrong.push((mark, status, has_effect)),
        }
    }
    ensure!(wrong.is_empty(), "these statuses contradict whether their requests took effect: {wrong:?}");
    Ok(())
}

pub(super) fn a_busy_node_is_evicted(stage: &mut Stage) -> Result<(), String> {
    interrupt(stage, |stage| stage.evict(stage.victim))
}

pub(super) fn a_busy_node_stops(stage: &mut Stage) -> Result<(), String> {
    let victim = stage.victim;
    interrupt(stage, |stage| {
        stage.world().state.network.partition(&Partition::Isolate(victim));
        // The drain would close the connections whose requests the node has not read yet.
        stage.driver.step(50 * MILLI)?;
        stage.world().drain(victim);
        stage.driver.step(5 * SECOND)?;
        stage.heal()
    })
}
