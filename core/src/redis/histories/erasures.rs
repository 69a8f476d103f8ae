//! Erases a shared channel's history from Redis when the channel is deleted on all relays.

use crate::model::channel::Retention;
use crate::peer_message::engine::EngineMessage;
use crate::peer_message::relay::RelayResponse;
use crate::redis::feeds::marks;
use crate::redis::feeds::positions;
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port};
use crate::redis::scheduling::queue::Queued;
use crate::redis::shard_request::Erase;
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply, Script};

static ERASE: Script = Script::new(concat!(
    "#!lua flags=allow-oom\n",
    include_str!("../lua/replication.lua"),
    include_str!("../lua/header.lua"),
    include_str!("../lua/history.lua"),
    include_str!("../lua/further_keys.lua"),
    include_str!("../lua/watch.lua"),
    include_str!("../lua/retention.lua"),
    include_str!("../lua/marks.lua"),
    include_str!("../feeds/marks/mark.lua"),
    include_str!("../lua/erase.lua")
));
/// The script does not look at the retention.
const NO_LIMITS: Retention = Retention { size: 0, bytes: 0, ttl_ms: 0 };

/// The pending erasures. The shards limit how many they request.
#[derive(Debug, Default)]
pub(in crate::redis) struct Erasures {
    port: Port<Queued<Erase>>,
}

impl Erasures {
    pub(in crate::redis) fn push(&mut self, cx: &Context, erase: Queued<Erase>) {
        let name = erase.request.name.clone();
        self.port.call(cx, cx.scripts.history_tag(&name), erase);
    }
}

impl Part for Erasures {
    type Job = Queued<Erase>;

    fn port(&mut self) -> &mut Port<Self::Job> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, job: &mut Self::Job) -> Option<Call> {
        let name = &job.request.name;
        let keys: Vec<_> = [cx.scripts.history_key(name), positions::key(cx, name)]
            .into_iter()
            .chain(marks::hashes_of_source(cx, name))
            .chain(cx.scripts.wildcard_keys(name))
            .collect();
        let mut call = ERASE.call(&keys.iter().map(String::as_str).collect::<Vec<_>>());
        cx.scripts.add_limits(&mut call, name, NO_LIMITS);
        Some(call)
    }

    fn on_reply(&mut self, cx: &mut Context, job: Self::Job, reply: Result<&Reply, Failure>) {
        let response = match reply.map(Reply::number) {
            Ok(Some(0)) => Some(RelayResponse::Absent),
            Ok(Some(_)) => Some(RelayResponse::Done),
            Err(Failure::Unavailable | Failure::Refused(_)) => Some(RelayResponse::Refused),
            Ok(None) | Err(Failure::Unconfirmed) => None,
        };
        let responses = response.map(|response| vec![response]);
        cx.outgoing.send(job.shard, EngineMessage::RelayResponses { ticket: job.request.ticket, responses });
    }
}
