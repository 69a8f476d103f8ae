//! The messages between the control planes of two nodes ([`ControlMessage`]), and their encoding.
//!
//! A message starts with the version that introduced its kind (u8) and the kind (u8). The transport provides the
//! framing. Messages may be lost, so senders repeat them as needed, but they are never reordered. Every message has
//! exactly one encoding. Decoding never panics, and rejects anything unknown. The format of an existing kind never
//! changes: a newer version adds kinds, and sends them only to members that support them.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::id::{NodeId, NodeSession};
use crate::model::members::Member;
use crate::model::operator::JoinRefusal;
use crate::record::fields::{Reader, put_address, put_blob, put_count, put_member};
use crate::settings::NodeAddress;

/// The version that introduced these messages. It prefixes each one, to distinguish them from the kinds of later
/// versions. A newer node sends these messages unchanged, and sends later kinds only to members that support them.
const VERSION: u8 = 1;
/// The maximum size of a message in bytes. It leaves room for the largest Raft message.
pub(crate) const MESSAGE_BYTES_MAX: usize = wrs_raft::wire::MESSAGE_BYTES_MAX + 16;
/// The maximum number of changes in one message.
pub(crate) const CHANGES_MAX: usize = 4096;
/// The maximum number of nodes in one message.
pub(crate) const NODES_MAX: usize = 4096;

/// A node's request to join a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JoinRequest {
    /// The node's id in the cluster that it joins.
    pub node: NodeId,
    /// Identifies the run of its process, or the lifetime of its data directory.
    pub incarnation: u64,
    /// The node's advertised address. With `None`, the address that the member sees is used, with `port`.
    pub address: Option<NodeAddress>,
    /// The node's cluster port.
    pub port: u16,
    /// How many shards it has.
    pub shards: u16,
    /// The number of hexadecimal digits in each group of its channel ids.
    pub id_length: u8,
    /// The oldest and newest protocol versions that it supports.
    pub versions: (u8, u8),
    /// The address at which it reached the contacted member, which may not know its own address.
    pub reached: Option<NodeAddress>,
}

/// The reason why a change was definitely not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The receiver is not the leader, or is not ready to lead yet.
    NotLeader,
    /// Too many changes are in flight.
    Overloaded,
    /// Some node in the cluster supports only older protocol versions and could not read the change.
    TooNew,
}

/// A summary of a node's cluster, sent when a link connects and periodically afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Greeting {
    /// The cluster id, or 0 for none.
    pub cluster: u64,
    /// The number of members.
    pub nodes: u32,
    /// The number of channels.
    pub channels: u64,
}

/// A message between the control planes of two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ControlMessage {
    /// An encoded Raft message.
    Raft(Bytes),
    /// A chunk of a snapshot, or a request for one.
    Part {
        /// Raft's message about the snapshot, which accompanies every chunk. Empty in a request.
        message: Bytes,
        /// The encoded chunk or request.
        part: Bytes,
    },
    /// To the leader: a heartbeat that requests a lease.
    Alive {
        /// The request number, which increases with each request.
        round: u64,
        /// The number of the last change that every shard has applied.
        applied: u64,
        /// Whether the sender has a link to every live node. It can become live only if it has.
        linked: bool,
    },
    /// From the leader: grants the lease that an `Alive` requested.
    Lease {
        /// The number of the request.
        round: u64,
        /// How long the lease lasts, counted from when the request was sent.
        length: Duration,
    },
    /// From the leader: every live node has applied all changes up to this number.
    Everywhere(u64),
    /// To the leader: changes to append, each with its sequence number.
    Propose(Vec<(u64, Bytes)>),
    /// From the leader: these changes were not appended.
    Refused {
        /// The changes' sequence numbers.
        changes: Vec<u64>,
        /// The reason.
        why: Refusal,
    },
    /// To the leader: the sender cannot reach this live session. The sender's own session means that it is
    /// unhealthy. The leader may then deny the lease for the next [`ControlMessage::Alive`], if the other nodes can
    /// continue without the sender.
    Complaint(NodeSession),
    /// To any node of another cluster: a summary of the sender's cluster.
    Greeting(Greeting),
    /// A join request, sent to a member and forwarded to the leader.
    Join {
        /// The session of the joining node, which identifies the member's link to it.
        asker: NodeSession,
        /// The details of the joining node.
        request: Box<JoinRequest>,
    },
    /// Accepts a `Join`. It returns along the path of the request.
    Joined {
        /// The session of the joining node.
        asker: NodeSession,
        /// The id of the joining node.
        node: NodeId,
        /// The cluster id.
        cluster: u64,
        /// All members.
        members: Vec<(NodeId, Member)>,
    },
    /// Rejects a `Join`. It returns along the path of the request.
    JoinRefused {
        /// The session of the joining node.
        asker: NodeSession,
        /// The reason.
        why: JoinRefusal,
    },
    /// To all members: the sender is shutting down and has closed its clients. It leaves the cluster, or remains an
    /// offline member.
    Leaving {
        /// Whether it will return with the same node id.
        returns: bool,
    },
    /// To the leader: remove this node from the cluster.
    Remove(NodeId),
    /// From the leader: a leaving node may stop now. Any other receiver has been removed from the cluster.
    Farewell {
        /// Whether the node remains an offline member.
        member: bool,
    },
    /// Requests a promise that the sender, and no other node, may bootstrap the cluster.
    RequestPromise,
    /// Grants the promise that a `RequestPromise` requested.
    Promise,
    /// Denies a `RequestPromise`, because this other node holds the promise.
    Promised(NodeId),
    /// Releases the receiver's promise. The sender is not bootstrapping a cluster now.
    Release,
    /// The sender's last log position, sent after the permanent loss of a majority.
    LogPosition {
        /// The cluster id.
        cluster: u64,
        /// The term of its last entry.
        term: u64,
        /// The index of its last entry.
        index: u64,
    },
    /// The cluster was recovered under a new id. Nodes that are still in the old cluster must join the new one.
    Reborn {
        /// The old cluster.
        cluster: u64,
        /// The new cluster.
        into: u64,
    },
}

const RAFT: u8 = 1;
const PART: u8 = 2;
const ALIVE: u8 = 3;
const LEASE: u8 = 4;
const EVERYWHERE: u8 = 5;
const PROPOSE: u8 = 6;
const REFUSED: u8 = 7;
const COMPLAINT: u8 = 8;
const GREETING: u8 = 9;
const JOIN: u8 = 10;
const JOINED: u8 = 11;
const JOIN_REFUSED: u8 = 12;
const LEAVING: u8 = 13;
const FAREWELL: u8 = 14;
const REQUEST_PROMISE: u8 = 15;
const PROMISE: u8 = 16;
const PROMISED: u8 = 17;
const RELEASE: u8 = 18;
const LOG_POSITION: u8 = 19;
const REBORN: u8 = 20;
const REMOVE: u8 = 21;

/// Encodes a message.
pub(crate) fn encode(message: &ControlMessage) -> Bytes {
    let mut out = BytesMut::with_capacity(64);
    out.put_u8(VERSION);
    match message {
        ControlMessage::Raft(bytes) => {
            out.put_u8(RAFT);
            out.put_slice(bytes);
        }
        ControlMessage::Part { message, part } => {
            out.put_u8(PART);
            put_blob(&mut out, message);
            out.put_slice(part);
        }
        ControlMessage::Alive { round, applied, linked } => {
            out.put_u8(ALIVE);
            out.put_u64_le(*round);
            out.put_u64_le(*applied);
            out.put_u8(u8::from(*linked));
        }
        ControlMessage::Lease { round, length } => {
            out.put_u8(LEASE);
            out.put_u64_le(*round);
            out.put_u64_le(u64::try_from(length.as_nanos()).unwrap_or(u64::MAX));
        }
        ControlMessage::Everywhere(number) => put_numbers(&mut out, EVERYWHERE, &[*number]),
        ControlMessage::Propose(changes) => {
            out.put_u8(PROPOSE);
            put_count(&mut out, changes.len());
            for (number, bytes) in changes {
                out.put_u64_le(*number);
                put_blob(&mut out, bytes);
            }
        }
        ControlMessage::Refused { changes, why } => {
            out.put_u8(REFUSED);
            put_count(&mut out, changes.len());
            for number in changes.iter() {
                out.put_u64_le(*number);
            }
            out.put_u8(match why {
                Refusal::NotLeader => 0,
                Refusal::Overloaded => 1,
                Refusal::TooNew => 2,
            });
        }
        ControlMessage::Complaint(session) => put_numbers(&mut out, COMPLAINT, &[session.0]),
        ControlMessage::Greeting(greeting) => put_greeting(&mut out, greeting),
        ControlMessage::Join { asker, request } => put_join(&mut out, *asker, request),
        ControlMessage::Joined { asker, node, cluster, members } => {
            put_numbers(&mut out, JOINED, &[asker.0, node.0, *cluster]);
            put_count(&mut out, members.len());
            for (node, member) in members {
                out.put_u64_le(node.0);
                put_member(&mut out, member);
            }
        }
        ControlMessage::JoinRefused { asker, why } => {
            put_numbers(&mut out, JOIN_REFUSED, &[asker.0]);
            out.put_u8(refusal_code(*why));
        }
        ControlMessage::Leaving { returns } => {
            out.put_u8(LEAVING);
            out.put_u8(u8::from(*returns));
        }
        ControlMessage::Remove(node) => put_numbers(&mut out, REMOVE, &[node.0]),
        ControlMessage::Farewell { member } => {
            out.put_u8(FAREWELL);
            out.put_u8(u8::from(*member));
        }
        ControlMessage::RequestPromise => out.put_u8(REQUEST_PROMISE),
        ControlMessage::Promise => out.put_u8(PROMISE),
        ControlMessage::Promised(node) => put_numbers(&mut out, PROMISED, &[node.0]),
        ControlMessage::Release => out.put_u8(RELEASE),
        ControlMessage::LogPosition { cluster, term, index } => {
            put_numbers(&mut out, LOG_POSITION, &[*cluster, *term, *index])
        }
        ControlMessage::Reborn { cluster, into } => put_numbers(&mut out, REBORN, &[*cluster, *into]),
    }
    out.freeze()
}

fn put_numbers(out: &mut BytesMut, kind: u8, numbers: &[u64]) {
    out.put_u8(kind);
    for number in numbers {
        out.put_u64_le(*number);
    }
}

fn put_greeting(out: &mut BytesMut, greeting: &Greeting) {
    let Greeting { cluster, nodes, channels } = greeting;
    put_numbers(out, GREETING, &[*cluster, *channels]);
    out.put_u32_le(*nodes);
}

fn put_join(out: &mut BytesMut, asker: NodeSession, request: &JoinRequest) {
    let JoinRequest { node, incarnation, address, port, shards, id_length, versions, reached } = request;
    put_numbers(out, JOIN, &[asker.0, node.0, *incarnation]);
    for address in [address, reached] {
        out.put_u8(u8::from(address.is_some()));
        if let Some(address) = address {
            put_address(out, address);
        }
    }
    out.put_u16_le(*port);
    out.put_u16_le(*shards);
    out.put_u8(*id_length);
    out.put_u8(versions.0);
    out.put_u8(versions.1);
}

fn refusal_code(why: JoinRefusal) -> u8 {
    match why {
        JoinRefusal::IdLength => 0,
        JoinRefusal::Version => 1,
        JoinRefusal::NotLoopback => 2,
        JoinRefusal::NoCluster => 3,
        JoinRefusal::NoLeader => 4,
        JoinRefusal::Full => 5,
    }
}

/// Decodes a message. Returns `None` if the bytes are not a valid message.
pub(crate) fn decode(bytes: &Bytes) -> Option<ControlMessage> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return None;
    }
    let mut reader = Reader::new(bytes.clone());
    if reader.u8()? != VERSION {
        return None;
    }
    let message = match reader.u8()? {
        RAFT => return Some(ControlMessage::Raft(bytes.slice(2..))),
        PART => {
            let message = reader.blob()?;
            return Some(ControlMessage::Part { part: bytes.slice(2 + 4 + message.len()..), message });
        }
        ALIVE => ControlMessage::Alive { round: reader.u64()?, applied: reader.u64()?, linked: reader.flag()? },
        LEASE => ControlMessage::Lease { round: reader.u64()?, length: Duration::from_nanos(reader.u64()?) },
        EVERYWHERE => ControlMessage::Everywhere(reader.u64()?),
        PROPOSE => {
            let changes = reader.list(12, |reader| Some((reader.u64()?, reader.blob()?)))?;
            ControlMessage::Propose(within(changes, CHANGES_MAX)?)
        }
        REFUSED => {
            let changes = within(reader.list(8, Reader::u64)?, CHANGES_MAX)?;
            let why = match reader.u8()? {
                0 => Refusal::NotLeader,
                1 => Refusal::Overloaded,
                2 => Refusal::TooNew,
                _ => return None,
            };
            ControlMessage::Refused { changes, why }
        }
        COMPLAINT => ControlMessage::Complaint(reader.session()?),
        GREETING => {
            let (cluster, channels) = (reader.u64()?, reader.u64()?);
            ControlMessage::Greeting(Greeting { cluster, channels, nodes: reader.u32()? })
        }
        JOIN => read_join(&mut reader)?,
        JOINED => {
            let (asker, node, cluster) = (reader.session()?, reader.node()?, reader.u64()?);
            let members = reader.list(30, |reader| Some((reader.node()?, reader.member()?)))?;
            ControlMessage::Joined { asker, node, cluster, members: within(members, NODES_MAX)? }
        }
        JOIN_REFUSED => ControlMessage::JoinRefused { asker: reader.session()?, why: read_refusal(&mut reader)? },
        LEAVING => ControlMessage::Leaving { returns: reader.flag()? },
        REMOVE => ControlMessage::Remove(reader.node()?),
        FAREWELL => ControlMessage::Farewell { member: reader.flag()? },
        REQUEST_PROMISE => ControlMessage::RequestPromise,
        PROMISE => ControlMessage::Promise,
        PROMISED => ControlMessage::Promised(reader.node()?),
        RELEASE => ControlMessage::Release,
        LOG_POSITION => {
            ControlMessage::LogPosition { cluster: reader.u64()?, term: reader.u64()?, index: reader.u64()? }
        }
        REBORN => ControlMessage::Reborn { cluster: reader.u64()?, into: reader.u64()? },
        _ => return None,
    };
    reader.end(message)
}

/// Whether this version has a message of the kind that `bytes` start with.
pub(super) fn is_known(bytes: &[u8]) -> bool {
    matches!(bytes, [VERSION, RAFT..=REMOVE, ..])
}

fn within<T>(list: Vec<T>, max: usize) -> Option<Vec<T>> {
    (list.len() <= max).then_some(list)
}

fn read_join(reader: &mut Reader) -> Option<ControlMessage> {
    let (asker, node, incarnation) = (reader.session()?, reader.node()?, reader.u64()?);
    let mut address = || match reader.flag()? {
        true => reader.address().map(Some),
        false => Some(None),
    };
    let (address, reached) = (address()?, address()?);
    let (port, shards) = (reader.u16()?, reader.u16()?);
    let (id_length, versions) = (reader.u8()?, (reader.u8()?, reader.u8()?));
    let request = JoinRequest { node, incarnation, address, port, shards, id_length, versions, reached };
    Some(ControlMessage::Join { asker, request: Box::new(request) })
}

fn read_refusal(reader: &mut Reader) -> Option<JoinRefusal> {
    Some(match reader.u8()? {
        0 => JoinRefusal::IdLength,
        1 => JoinRefusal::Version,
        2 => JoinRefusal::NotLoopback,
        3 => JoinRefusal::NoCluster,
        4 => JoinRefusal::NoLeader,
        5 => JoinRefusal::Full,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::super::codec::tests::{address, member};
    use super::*;

    fn bytes() -> impl Strategy<Value = Bytes> {
        vec(any::<u8>(), 0..60).prop_map(Bytes::from)
    }

    fn session() -> impl Strategy<Value = NodeSession> {
        (1..u64::MAX).prop_map(NodeSession)
    }

    fn node() -> impl Strategy<Value = NodeId> {
        (1..u64::MAX).prop_map(NodeId)
    }

    fn request() -> impl Strategy<Value = JoinRequest> {
        let numbers = (node(), any::<u64>(), any::<u16>(), any::<u16>(), any::<u8>(), any::<(u8, u8)>());
        (numbers, option::of(address()), option::of(address())).prop_map(|(numbers, address, reached)| {
            let (node, incarnation, port, shards, id_length, versions) = numbers;
            JoinRequest { node, incarnation, address, port, shards, id_length, versions, reached }
        })
    }

    fn refusal() -> impl Strategy<Value = JoinRefusal> {
        prop_oneof![
            Just(JoinRefusal::IdLength),
            Just(JoinRefusal::Version),
            Just(JoinRefusal::NotLoopback),
            Just(JoinRefusal::NoCluster),
            Just(JoinRefusal::NoLeader),
            Just(JoinRefusal::Full),
        ]
    }

    fn message() -> impl Strategy<Value = ControlMessage> {
        let raft = prop_oneof![
            bytes().prop_map(ControlMessage::Raft),
            (bytes(), bytes()).prop_map(|(message, part)| ControlMessage::Part { message, part }),
        ];
        let leader = prop_oneof![
            any::<(u64, u64, bool)>().prop_map(|(round, applied, linked)| ControlMessage::Alive {
                round,
                applied,
                linked
            }),
            any::<(u64, u64)>()
                .prop_map(|(round, nanos)| ControlMessage::Lease { round, length: Duration::from_nanos(nanos) }),
            any::<u64>().prop_map(ControlMessage::Everywhere),
            vec((any::<u64>(), bytes()), 0..4).prop_map(ControlMessage::Propose),
            (
                vec(any::<u64>(), 0..4),
                prop::sample::select(vec![Refusal::NotLeader, Refusal::Overloaded, Refusal::TooNew,])
            )
                .prop_map(|(changes, why)| ControlMessage::Refused { changes, why }),
            session().prop_map(ControlMessage::Complaint),
            any::<bool>().prop_map(|returns| ControlMessage::Leaving { returns }),
            node().prop_map(ControlMessage::Remove),
            any::<bool>().prop_map(|member| ControlMessage::Farewell { member }),
        ];
        let joining = prop_oneof![
            (session(), request())
                .prop_map(|(asker, request)| ControlMessage::Join { asker, request: Box::new(request) }),
            (session(), node(), any::<u64>(), vec((node(), member()), 0..4))
                .prop_map(|(asker, node, cluster, members)| ControlMessage::Joined { asker, node, cluster, members }),
            (session(), refusal()).prop_map(|(asker, why)| ControlMessage::JoinRefused { asker, why }),
        ];
        let forming = prop_oneof![
            any::<(u64, u32, u64)>().prop_map(|(cluster, nodes, channels)| {
                ControlMessage::Greeting(Greeting { cluster, nodes, channels })
            }),
            Just(ControlMessage::RequestPromise),
            Just(ControlMessage::Promise),
            node().prop_map(ControlMessage::Promised),
            Just(ControlMessage::Release),
            any::<(u64, u64, u64)>().prop_map(|(cluster, term, index)| ControlMessage::LogPosition {
                cluster,
                term,
                index
            }),
            any::<(u64, u64)>().prop_map(|(cluster, into)| ControlMessage::Reborn { cluster, into }),
        ];
        prop_oneof![raft, leader, joining, forming]
    }

    proptest! {
        #[test]
        fn a_message_round_trips(message in message()) {
            prop_assert_eq!(decode(&encode(&message)), Some(message));
        }

        #[test]
        fn a_message_has_exactly_one_encoding(kind in 0..30u8, rest in vec(any::<u8>(), 0..120)) {
            let mut bytes = vec![VERSION, kind];
            bytes.extend(rest);
            let bytes = Bytes::from(bytes);
            if let Some(message) = decode(&bytes) {
                prop_assert_eq!(encode(&message), bytes);
            }
        }
    }

    #[test]
    fn another_version_and_too_many_changes_are_refused() {
        let mut bytes = encode(&ControlMessage::RequestPromise).to_vec();
        bytes[0] = VERSION + 1;
        assert_eq!(decode(&bytes.into()), None);
        let changes = vec![(1, Bytes::new()); CHANGES_MAX + 1];
        assert_eq!(decode(&encode(&ControlMessage::Propose(changes))), None);
    }
}
