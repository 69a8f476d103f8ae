//! Stores how far each webhook of a shared channel has been delivered. These *positions* are in a hash beside the channel's history
//! (`positions.lua`). A shard must *claim* the hash before it writes, which ends the claim of any other relay.
//!
//! A channel has one call in flight, with the latest value of each changed field. Repeating it is harmless, because only the holder of
//! the claim writes.

use std::time::Duration;

use bytes::Bytes;

use crate::base::boxed_map::BoxedMap;
use crate::base::id::ShardId;
use crate::base::name::ChannelName;
use crate::peer_message::Ticket;
use crate::peer_message::engine::HistoryMessage;
use crate::peer_message::positions::{Claim, Field, Fields, PositionMessage, PositionRequest};
use crate::redis::scheduling::part::Part;
use crate::redis::scheduling::port::{Failure, Port, RETRY_DELAY};
use crate::redis::state::context::Context;
use crate::redis::wire::scripts::{Call, Reply, Script};
use crate::webhook::HookId;

static CHANGE: Script = Script::new(concat!(
    "#!lua flags=allow-oom\n",
    include_str!("../lua/replication.lua"),
    include_str!("../lua/positions.lua")
));
static READ: Script = Script::new("#!lua flags=no-writes\nreturn redis.call('HGETALL', KEYS[1])");
const STATUS_SUFFIX: &str = ":status";
const ANCESTRY: &str = "ancestry";

/// Each value with the receipt that its shard has asked for.
type Changes = BoxedMap<Field, (Bytes, Option<Ticket>)>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::redis) enum Operation {
    Claim,
    Set,
    Clear,
}

/// What a shard still has to write for a channel. It exists while it has a job.
#[derive(Debug)]
struct Writer {
    claim: Claim,
    operation: Operation,
    changes: Changes,
}

type WriterId = (ChannelName, ShardId);

#[derive(Debug)]
pub(in crate::redis) enum Job {
    /// A write, with its contents once it has been sent.
    Write(WriterId, Option<(Claim, Operation, Changes)>),
    /// Reads the positions for the request with this ticket. The shards limit how many they request.
    Query(WriterId, Ticket),
}

#[derive(Debug, Default)]
pub(in crate::redis) struct Positions {
    port: Port<Job>,
    writers: BoxedMap<WriterId, Writer>,
    /// The part of a claim's token that no other link has.
    link_id: Option<String>,
}

/// The key of a channel's positions, which is in the slot of its history.
pub(in crate::redis) fn key(cx: &Context, name: &ChannelName) -> String {
    cx.scripts.history_key(name) + ":positions"
}

fn encode_field(field: Field) -> String {
    match field {
        Field::Position(id) => id.to_string(),
        Field::Status(id) => format!("{id}{STATUS_SUFFIX}"),
        Field::Ancestry => ANCESTRY.to_owned(),
    }
}

/// Leaves out the owner, and the fields of later versions.
fn decode_fields(reply: &Reply) -> Option<Fields> {
    let field = |pair: &[Reply; 2]| {
        let (name, value) = (pair.first()?.text()?, pair.last()?.bytes()?.clone());
        match name.strip_suffix(STATUS_SUFFIX) {
            Some(id) => Some((Field::Status(HookId::parse(id)?), value)),
            None if name == ANCESTRY => Some((Field::Ancestry, value)),
            None => Some((Field::Position(HookId::parse(name)?), value)),
        }
    };
    Some(reply.items()?.as_chunks().0.iter().filter_map(field).collect())
}

fn send(cx: &mut Context, shard: ShardId, message: PositionMessage) {
    cx.outgoing.send(shard, HistoryMessage::Positions(message));
}

impl Positions {
    pub(in crate::redis) fn push(&mut self, cx: &Context, shard: ShardId, name: ChannelName, request: PositionRequest) {
        let (id, tag) = ((name.clone(), shard), cx.scripts.history_tag(&name));
        let (claim, operation, fields, receipt) = match request {
            PositionRequest::Query(ticket) => return self.port.call(cx, tag, Job::Query(id, ticket)),
            // A relay that catches up with a changed webhook deletes its own copy first.
            PositionRequest::Remove(_, hook) if cx.definitions.hooks(&name).any(|known| known == hook) => return,
            PositionRequest::Clear(_) if cx.definitions.hooks(&name).next().is_some() => {
                return;
            }
            PositionRequest::Claim(claim) => (claim, Operation::Claim, Fields::new(), None),
            PositionRequest::Set { claim, fields, receipt } => (claim, Operation::Set, fields, receipt),
            PositionRequest::Remove(claim, hook) => {
                let fields = [Field::Position(hook), Field::Status(hook)].map(|field| (field, Bytes::new()));
                (claim, Operation::Set, fields.into(), None)
            }
            PositionRequest::Clear(claim) => (claim, Operation::Clear, Fields::new(), None),
        };
        let mut writer = Writer { claim, operation, changes: Changes::new() };
        match self.writers.remove(&id) {
            Some(old) if (old.claim, old.operation) == (claim, operation) => writer = old,
            Some(_) => {}
            None => self.port.call(cx, tag, Job::Write(id.clone(), None)),
        }
        // Every field gets the receipt, so that one with an unchanged value is sent again together with the others.
        writer.changes.extend(fields.into_iter().map(|(field, value)| (field, (value, receipt))));
        self.writers.insert(id, writer);
    }

    /// Returns whether the call has had a result.
    fn on_written(cx: &mut Context, shard: ShardId, sent: &(Claim, Operation, Changes), reply: &Reply) -> bool {
        let (claim, operation, changes) = sent;
        match (operation, decode_fields(reply), reply.number()) {
            (Operation::Claim, Some(fields), _) => send(cx, shard, PositionMessage::Claimed(*claim, fields)),
            // Another relay has claimed the positions.
            (Operation::Set, _, Some(0)) => send(cx, shard, PositionMessage::Lost(*claim)),
            (Operation::Set, _, Some(_)) => {
                for (field, (_, receipt)) in changes {
                    if let (Field::Position(webhook), Some(receipt)) = (*field, *receipt) {
                        send(cx, shard, PositionMessage::Stored { channel: claim.channel, webhook, receipt });
                    }
                }
            }
            (Operation::Clear, _, Some(_)) => {}
            _ => {
                cx.reports.add_error(reply.complaint());
                return false;
            }
        }
        true
    }
}

impl Part for Positions {
    type Job = Job;

    fn port(&mut self) -> &mut Port<Job> {
        &mut self.port
    }

    fn build(&mut self, cx: &mut Context, job: &mut Job) -> Option<Call> {
        let (id, sent) = match job {
            Job::Query((name, _), _) => return Some(READ.call(&[&key(cx, name)])),
            Job::Write(id, sent) => (id, sent),
        };
        let ((name, shard), Writer { claim, operation, changes }) = (&*id, self.writers.get(id)?);
        // A claim that has waited through an outage must not interrupt a later owner.
        if *operation == Operation::Claim && !cx.leases.owns_webhooks(name.as_str(), cx.now) {
            send(cx, *shard, PositionMessage::Lost(*claim));
            self.writers.remove(id);
            return None;
        }
        let link_id = self.link_id.get_or_insert_with(|| cx.scripts.random_id());
        let mut call = CHANGE.call(&[&key(cx, name)]);
        call.add([match operation {
            Operation::Claim => "claim",
            Operation::Set => "set",
            Operation::Clear => "clear",
        }]);
        call.add([format!("{link_id}-{}-{}", shard.0, claim.id.0)]);
        for (field, (value, _)) in changes {
            call.add([encode_field(*field)]);
            call.add_bytes(value.to_vec());
        }
        *sent = Some((*claim, *operation, changes.clone()));
        Some(call)
    }

    fn on_reply(&mut self, cx: &mut Context, job: Job, reply: Result<&Reply, Failure>) {
        let (id, sent) = match job {
            Job::Query((_, shard), ticket) => {
                return send(cx, shard, PositionMessage::Queried(ticket, reply.ok().and_then(decode_fields)));
            }
            Job::Write(id, sent) => (id, sent),
        };
        let done = sent.filter(|sent| reply.is_ok_and(|reply| Self::on_written(cx, id.1, sent, reply)));
        let Some(writer) = self.writers.get_mut(&id) else { return };
        let delay = if done.is_some() { Duration::ZERO } else { RETRY_DELAY };
        if let Some((_, _, changes)) = done.filter(|sent| (sent.0, sent.1) == (writer.claim, writer.operation)) {
            writer.changes.retain(|field, change| changes.get(field) != Some(change));
            if writer.changes.is_empty() {
                self.writers.remove(&id);
                return;
            }
        }
        self.port.call_after(cx, delay, cx.scripts.history_tag(&id.0), Job::Write(id.clone(), None));
    }

    /// A stopping node waits for its positions, because the next owner would otherwise repeat the last webhook request.
    fn has_writes(&self) -> bool {
        self.writers.values().any(|writer| writer.operation != Operation::Claim)
    }
}
