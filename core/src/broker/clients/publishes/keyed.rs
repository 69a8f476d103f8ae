//! Deduplicates publishes with an idempotency key on a channel without a history.
//!
//! A retry usually arrives at another shard, so each attempt first *claims* its key at the one shard that decides for the channel
//! (`claims`). Until the *verdict* arrives, its messages wait in a *line* with the later ones of the same connection and channel. The
//! attempt whose claim was first is published even if its client has gone, because a retry may have been confirmed already.

use std::collections::BTreeSet;

use bytes::BytesMut;
use sha2::{Digest, Sha256};
use wrs_storage::protocol::{Refusal, Verdict};

use super::claims::Claimant;
use super::{Pending, Publishes, Sent, Stage, refuse};
use crate::base::id::{ChannelId, ConnId, NodeSession, ShardAddr, ShardId};
use crate::base::name::ChannelName;
use crate::base::serial_map::SerialMap;
use crate::broker::bus::Bus;
use crate::broker::bus::interface::{Key, Notification, Tag};
use crate::broker::router::table::FirstHop;
use crate::broker::router::{BatchOptions, NewMessage, Sender};
use crate::client_memory::Charge;
use crate::codec::frame::{self, OpCode};
use crate::codec::message::Kind;
use crate::codec::meta::MetaRef;
use crate::model::pattern::Pattern;
use crate::model::refusal::PublishError;
use crate::model::storage::StorageError;
use crate::peer_message::keys::{Claim, KeyCommand, KeyMessage, Settlement};
use crate::peer_message::{NodeCommand, Ticket};
use crate::telemetry::metrics::Limit;

/// Where the messages go.
#[derive(Debug)]
pub(in crate::broker) enum Target {
    Channel(Sender),
    /// To the bridge and to wildcards, from this connection.
    Absent(ChannelName, ConnId),
}

/// A publish that has passed all checks apart from that of its keys.
#[derive(Debug)]
struct Attempt {
    tag: Tag,
    target: Target,
    /// `None` for messages without a key, which only wait so that they do not overtake earlier ones.
    claim: Option<Claim>,
    is_receipt_first: bool,
}

#[derive(Debug)]
struct Waiting {
    attempt: Attempt,
    line: (ConnId, ChannelId),
    frames: BytesMut,
    verdict: Option<Verdict>,
    /// The channel of [`Publishes::end`], if that was called meanwhile.
    ended: Option<ChannelId>,
    _charge: Option<Charge>,
}

/// A publish whose claim has won, and whose messages can still be refused.
#[derive(Debug)]
struct Unsettled {
    claim: Claim,
    /// The client to which refusals are reported.
    client: Key,
    messages: usize,
}

#[derive(Debug, Default)]
pub(super) struct Keyed {
    waiting: SerialMap<Key, Waiting>,
    /// The same publishes by connection and scope, in the order of their arrival.
    lines: BTreeSet<((ConnId, ChannelId), Key)>,
    unsettled: SerialMap<Key, Unsettled>,
}

fn scope_of(name: &ChannelName) -> ChannelId {
    ChannelId::of_hash(Sha256::digest(name.as_str()).first_chunk().copied().unwrap_or_default())
}

/// Hashes a key together with everything that a subscriber sees of its messages. A retry repeats all of that. A different message that
/// reuses the key must not be dropped as a duplicate, because no history would keep it.
fn with_messages<'m>(key: u128, messages: impl IntoIterator<Item = NewMessage<'m>>) -> u128 {
    let mut digest = Sha256::new().chain_update(key.to_le_bytes());
    for NewMessage { kind, payload, meta: MetaRef { user, name } } in messages {
        digest.update([u8::from(kind == Kind::Text)]);
        for field in [user.unwrap_or_default().as_bytes(), name.unwrap_or_default().as_bytes(), payload] {
            digest.update((field.len() as u64).to_le_bytes());
            digest.update(field);
        }
    }
    u128::from_le_bytes(digest.finalize().first_chunk().copied().unwrap_or_default())
}

fn decode(frames: &[u8]) -> Vec<NewMessage<'_>> {
    let text = |bytes| std::str::from_utf8(bytes).ok().filter(|text| !text.is_empty());
    let messages = frame::annotated(frames).map(|([user, name, _], opcode, payload)| {
        let kind = if opcode == OpCode::Text { Kind::Text } else { Kind::Binary };
        NewMessage { kind, payload, meta: MetaRef { user: text(user), name: text(name) } }
    });
    messages.collect()
}

impl Keyed {
    fn first_in(&self, line: (ConnId, ChannelId)) -> Option<Key> {
        self.lines.range((line, Key(0))..=(line, Key(u64::MAX))).next().map(|(_, key)| *key)
    }

    /// Removes the first publish of a line, if it has its verdict.
    fn take_decided(&mut self, line: (ConnId, ChannelId)) -> Option<(Waiting, Verdict)> {
        let key = self.first_in(line)?;
        let verdict = self.waiting.get(&key)?.verdict?;
        self.lines.remove(&(line, key));
        Some((self.waiting.remove(&key)?, verdict))
    }
}

impl Publishes {
    /// Whether messages of this connection wait for a verdict, so that its further ones may have to wait too.
    #[inline]
    pub(in crate::broker) fn has_waiting(&self, conn: ConnId) -> bool {
        let first = ((conn, ChannelId::from_bits(0, 1)), Key(0));
        !self.keyed.lines.is_empty() && self.keyed.lines.range(first..).next().is_some_and(|((of, _), _)| *of == conn)
    }

    /// Publishes messages to a target without a history, unless their keys show that they are a retry.
    #[inline(never)]
    pub(in crate::broker) fn publish_once<'m>(
        &mut self,
        bus: &mut Bus,
        tag: Tag,
        target: Target,
        options: BatchOptions,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) -> Option<Sent> {
        let (conn, channel, scope) = match &target {
            Target::Channel(Sender { conn, channel, .. }) => {
                (*conn, Some(*channel), bus.catalogue.name_of(*channel).map_or(*channel, scope_of))
            }
            Target::Absent(name, conn) => (*conn, None, scope_of(name)),
        };
        let is_final = channel.is_none_or(|id| bus.catalogue.is(id, |channel| channel.pattern == Pattern::PubSub));
        let keyed_messages = options.message_keys.iter().zip(messages.clone());
        let claim = options.has_keys().then(|| Claim {
            scope,
            channel,
            digest: options.idempotency_key.map(|key| with_messages(key, messages.clone())),
            message_digests: keyed_messages.map(|(key, message)| with_messages(*key, [message])).collect(),
            strict: options.strict_keys.cloned(),
            is_final,
        });
        let (line, ticket, decides) = ((conn, scope), Ticket(tag.key.0), bus.membership().is_directory(scope));
        let is_behind = self.keyed.first_in(line).is_some();

        // A claim cannot be taken back, so this comes first.
        let bytes = messages.clone().map(|message| message.meta.encoded_len(message.payload.len())).sum::<usize>();
        let is_immediate = |claim| decides && self.claims.decides_at_once(bus, claim);
        let may_wait = is_behind || !claim.as_ref().is_none_or(is_immediate);
        let Ok(charge) = may_wait.then(|| bus.env.memory.try_charge(size_of::<Waiting>() + bytes)).transpose() else {
            bus.limit_reached(Limit::ClientMemory);
            refuse(bus, tag, PublishError::MemoryExhausted);
            return None;
        };

        let verdict = match &claim {
            None => Some(Verdict::New),
            Some(claim) if decides => self.claims.decide(bus, Claimant::Publisher(bus.shard(), ticket), claim),
            Some(claim) => {
                bus.send_to_directory(scope, NodeCommand::Keys(KeyCommand::Claim(ticket, Box::new(claim.clone()))));
                None
            }
        };
        let attempt = Attempt { tag, target, claim, is_receipt_first: options.is_receipt_first };
        if let Some(verdict) = verdict.filter(|_| !is_behind) {
            return self.finish(bus, attempt, verdict, messages);
        }
        let mut frames = BytesMut::with_capacity(bytes + 2 * frame::HEADER_BYTES_MAX);
        for NewMessage { kind, payload, meta } in messages {
            meta.encode(&mut frames, kind.opcode(), payload);
        }
        self.keyed.lines.insert((line, tag.key));
        self.keyed.waiting.insert(tag.key, Waiting { attempt, line, frames, verdict, ended: None, _charge: charge });
        None
    }

    /// Returns the receipts that are due.
    pub(in crate::broker) fn on_key_command(&mut self, bus: &mut Bus, from: ShardId, command: KeyCommand) -> Vec<Sent> {
        match command {
            KeyCommand::Claim(ticket, claim) => self.claims.on_claim(bus, Claimant::Publisher(from, ticket), &claim),
            KeyCommand::Settle(ticket, claim, settlement) => {
                if !self.claims.retries.settle(bus, (from, ticket), settlement) {
                    self.claims.settle(bus, &claim, settlement);
                }
            }
            KeyCommand::Decided(ticket, verdict) => return self.on_decided(bus, Key(ticket.0), verdict),
        }
        Vec::new()
    }

    pub(in crate::broker) fn on_key_message(&mut self, bus: &mut Bus, from: ShardAddr, message: KeyMessage) {
        self.claims.on_message(bus, from, message);
    }

    pub(in crate::broker) fn on_nodes_ended(&mut self, bus: &mut Bus) {
        let live: Vec<NodeSession> = bus.members().live_sessions().collect();
        self.claims.on_nodes_ended(bus, |node| !live.contains(&node));
    }

    pub(in crate::broker) fn resume(&mut self, bus: &mut Bus) {
        self.claims.retries.resume(bus);
    }

    pub(in crate::broker) fn expire_key_rounds(&mut self, bus: &mut Bus) {
        self.claims.retries.on_timer(bus);
    }

    pub(in crate::broker) fn expire_keys(&mut self, bus: &mut Bus) {
        self.claims.on_timer(bus);
    }

    fn on_decided(&mut self, bus: &mut Bus, key: Key, verdict: Verdict) -> Vec<Sent> {
        let mut sent = Vec::new();
        let Some(waiting) = self.keyed.waiting.get_mut(&key) else { return sent };
        waiting.verdict = Some(verdict);
        let line = waiting.line;
        while let Some((Waiting { attempt, frames, ended, .. }, verdict)) = self.keyed.take_decided(line) {
            let key = attempt.tag.key;
            let due = self.finish(bus, attempt, verdict, decode(&frames).into_iter());
            match ended {
                Some(channel) => self.end(bus, key, channel),
                None => sent.extend(due),
            }
        }
        sent
    }

    fn finish<'m>(
        &mut self,
        bus: &mut Bus,
        Attempt { tag, target, claim, is_receipt_first }: Attempt,
        verdict: Verdict,
        messages: impl Iterator<Item = NewMessage<'m>> + Clone,
    ) -> Option<Sent> {
        match (verdict, target) {
            (Verdict::Unknown, _) => refuse(bus, tag, StorageError::Refused(Refusal::OutcomeUnknown).into()),
            (Verdict::PartlyKnown, _) => bus.notify(tag, Notification::BatchRefused),
            (_, Target::Absent(name, conn)) => {
                if verdict != Verdict::New || !self.publish_absent(bus, (tag, conn), &name, messages) {
                    bus.notify(tag, Notification::Published { cursor: None, clients: 0, repeat: None });
                }
            }
            // Without `resent`, the caller may be repeating its message until somebody gets it, and nobody gets this one.
            (Verdict::Stored(_), _) if claim.as_ref().is_some_and(|claim| claim.strict.is_none()) => {
                bus.notify(tag, Notification::Published { cursor: None, clients: 0, repeat: None });
            }
            (Verdict::Stored(_), Target::Channel(Sender { channel, .. })) if bus.catalogue.get(channel).is_some() => {
                let (stage, count) = (Stage::Count(None), self.request_count(bus, channel, tag.key));
                self.pending.insert(tag.key, Pending { adapter: tag.adapter, channel, stage, count, repeat: None });
                return self.take(tag.key, None);
            }
            (_, Target::Channel(sender)) => {
                // The channel may have been deleted, or this node evicted, while the messages waited.
                let current = current_sender(bus, sender);
                if let Some(claim) = claim.filter(|claim| !claim.is_final && verdict == Verdict::New) {
                    let (client, messages) = (Key::of(sender.client), messages.clone().count());
                    bus.common.refusal_counts.insert(client, if current.is_some() { 0 } else { messages });
                    self.keyed.unsettled.insert(tag.key, Unsettled { claim, client, messages });
                }
                let options = BatchOptions { is_receipt_first, ..BatchOptions::default() };
                match current {
                    Some((sender, first_hop)) => return self.send(bus, tag, sender, first_hop, options, messages),
                    None => refuse(bus, tag, PublishError::ChannelRemoved),
                }
            }
        }
        None
    }

    /// Settles the claim of a publish that ends. Returns false if its messages still wait, so that it ends after them.
    #[inline]
    pub(super) fn end_keyed(&mut self, bus: &mut Bus, key: Key, channel: ChannelId) -> bool {
        if let Some(waiting) = self.keyed.waiting.get_mut(&key) {
            waiting.ended = Some(channel);
            return false;
        }
        if let Some(Unsettled { claim, client, messages }) = self.keyed.unsettled.remove(&key) {
            let has_result = self.pending.get(&key).is_none_or(|pending| matches!(pending.stage, Stage::Count(_)));
            let settlement = match bus.common.refusal_counts.remove(&client) {
                Some(0) if has_result => Settlement::Published,
                Some(refused) if refused >= messages => Settlement::Refused,
                _ => Settlement::Unknown,
            };
            let (scope, command) = (claim.scope, KeyCommand::Settle(Ticket(key.0), Box::new(claim), settlement));
            bus.send_to_directory(scope, NodeCommand::Keys(command));
        }
        true
    }
}

/// Returns the sender with the slot that its channel has now.
fn current_sender(bus: &mut Bus, sender: Sender) -> Option<(Sender, FirstHop)> {
    if sender.client.session != bus.node_session() {
        return None;
    }
    let slot = bus.slot(sender.channel)?;
    Some((Sender { slot, ..sender }, bus.router.table.at(slot)?.first_hop))
}
