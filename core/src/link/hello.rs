//! The authentication handshake on a new connection between two nodes.
//!
//! Both ends send a hello with their supported protocol versions, their node information and a 32-byte nonce. Then both
//! prove that they know the cluster secret. The dialer sends its proof first, so that an unauthenticated client of the
//! port gets nothing for an offline attack on the secret. A proof is an HMAC-SHA256 (RFC 2104) over a label, the
//! prover's role and both hellos. It therefore cannot be replayed on another connection or reflected, and neither hello
//! can be modified in transit. The handshake reveals nothing about other members, and an unauthenticated peer receives
//! no other data.
//!
//! During a secret rotation, a node has two secrets. The dialer proves one of them, and the acceptor responds with a
//! proof of the same secret. If the acceptor does not have it, it rejects the connection and the dialer retries with
//! the next. Two nodes can therefore link if they have one secret in common.
//!
//! The handshake only authenticates the peer. Confidentiality and integrity of the later traffic require TLS.

use bytes::{BufMut, Bytes, BytesMut};
use ring::hmac;

use super::fault::LinkFault;
use super::frame::{self, HELLO, PREFACE, PROOF};
use crate::base::id::{NodeId, NodeSession};
use crate::codec::compact::{Reader, put_node_session, put_number, put_optional};
use crate::settings::NodeAddress;
pub use crate::settings::PROTOCOL as VERSION;
pub(crate) use crate::settings::PROTOCOL_MIN as VERSION_MIN;

/// The maximum frame size before the peer is authenticated, in bytes. It fits a hello with the longest host name, and
/// leaves room for fields that later versions add.
pub(super) const FRAME_BYTES_MAX: usize = 1024;
const NONCE_BYTES: usize = 32;
const LABEL: &[u8] = b"wrs link proof";

/// The information that a node advertises to its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Introduction {
    /// The node's id.
    pub node: NodeId,
    /// The node's current node session.
    pub life: NodeSession,
    /// Identifies its data directory, or its process if it has none.
    pub incarnation: u64,
    /// The cluster that it is a member of.
    pub cluster: Option<u64>,
    /// `WRS_ID_LENGTH`, which must be the same on all nodes of a cluster.
    pub id_length: u8,
    /// How many shards it has, 1 to 1,024.
    pub shards: u16,
    /// The node's advertised address. If `None`, peers dial the source address of its connections, at `port`.
    pub address: Option<NodeAddress>,
    /// The node's cluster port.
    pub port: u16,
    /// Whether it holds any channel.
    pub channels: bool,
}

impl Introduction {
    /// Returns the address at which to dial the node, given the source address `from` of its connection.
    pub fn address_seen(&self, from: std::net::IpAddr) -> NodeAddress {
        match &self.address {
            Some(address) => NodeAddress { host: address.host.clone(), port: address.port.or(Some(self.port)) },
            None => NodeAddress { host: from.to_canonical().to_string(), port: Some(self.port) },
        }
    }

    /// Appends the encoded introduction to `out`.
    pub(super) fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.node.0);
        put_node_session(out, self.life);
        out.put_u64_le(self.incarnation);
        put_optional(out, self.cluster);
        out.put_u8(self.id_length);
        put_number(out, self.shards.into());
        let address = self.address.as_ref().map(NodeAddress::to_string).unwrap_or_default();
        put_number(out, address.len() as u64);
        out.put_slice(address.as_bytes());
        put_number(out, self.port.into());
        out.put_u8(u8::from(self.channels));
    }

    /// Decodes what [`Introduction::put`] wrote. Trailing fields of later versions are left unread.
    pub(super) fn read(reader: &mut Reader) -> Option<Introduction> {
        let (node, session, incarnation) = (NodeId(reader.fixed()?), reader.life()?, reader.fixed()?);
        let (cluster, id_length) = (reader.optional()?, reader.byte()?);
        let shards = u16::try_from(reader.number()?).ok().filter(|shards| (1..=1024).contains(shards))?;
        let length = reader.size()?;
        let address = match std::str::from_utf8(&reader.bytes(length)?).ok()? {
            "" => None,
            text => Some(NodeAddress::parse(text)?),
        };
        let port = u16::try_from(reader.number()?).ok()?;
        let channels = reader.flag()?;
        let introduction =
            Introduction { node, life: session, incarnation, cluster, id_length, shards, address, port, channels };
        (node.0 != 0 && session.0 != 0).then_some(introduction)
    }
}

/// This node's role on a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// This node dialed.
    Dialer,
    /// The peer dialed.
    Acceptor,
}

impl Role {
    fn other(self) -> Role {
        match self {
            Role::Dialer => Role::Acceptor,
            Role::Acceptor => Role::Dialer,
        }
    }

    fn byte(self) -> u8 {
        match self {
            Role::Dialer => 0,
            Role::Acceptor => 1,
        }
    }
}

/// A range of supported protocol versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Versions {
    pub(super) oldest: u8,
    pub(super) newest: u8,
}

impl Versions {
    /// The versions that this build supports.
    pub(super) const OURS: Versions = Versions { oldest: VERSION_MIN, newest: VERSION };

    /// Returns the newest version that both support.
    fn common(self, other: Versions) -> Option<u8> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

/// The contents of the peer's hello.
#[derive(Clone, Debug)]
pub(super) struct PeerHello {
    pub(super) introduction: Introduction,
    /// The newest version that both nodes support.
    pub(super) version: u8,
    /// The longest frame that the peer sends.
    pub(super) frame_bytes_max: u64,
    hello: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Hello,
    Proof,
    Authenticated,
}

/// This node's state in a handshake.
#[derive(Debug)]
pub(super) struct Handshake {
    role: Role,
    versions: Versions,
    ours: Introduction,
    hello: Bytes,
    theirs: Option<PeerHello>,
    stage: Stage,
}

impl Handshake {
    /// Starts a handshake, and writes this node's hello to `out`.
    pub(super) fn new(
        role: Role,
        versions: Versions,
        ours: Introduction,
        frame_bytes_max: u64,
        nonce: [u8; NONCE_BYTES],
        out: &mut BytesMut,
    ) -> Self {
        let mut hello = BytesMut::new();
        hello.put_u8(versions.oldest);
        hello.put_u8(versions.newest);
        hello.put_slice(&nonce);
        put_number(&mut hello, frame_bytes_max);
        ours.put(&mut hello);
        let hello = hello.freeze();
        out.put_slice(&PREFACE);
        frame::put(out, HELLO, &hello);
        Handshake { role, versions, ours, hello, theirs: None, stage: Stage::Hello }
    }

    /// Handles a frame from the peer, and writes any response to `out`. Returns true if this frame authenticated the
    /// peer. The dialer proves the first of `secrets`, and the acceptor proves the one that the dialer used.
    ///
    /// # Errors
    /// The frame is invalid or authentication failed. The connection must be closed.
    pub(super) fn on_frame(
        &mut self,
        kind: u8,
        body: Bytes,
        secrets: &[hmac::Key],
        out: &mut BytesMut,
    ) -> Result<bool, LinkFault> {
        match (self.stage, kind) {
            (Stage::Hello, HELLO) => {
                self.theirs = Some(self.decode_hello(body)?);
                self.stage = Stage::Proof;
                if let (Role::Dialer, Some(secret)) = (self.role, secrets.first()) {
                    self.prove(secret, out);
                }
                Ok(false)
            }
            (Stage::Proof, PROOF) => {
                let transcript = self.transcript(self.role.other());
                // Compared in constant time.
                let authenticated = secrets.iter().find(|secret| hmac::verify(secret, &transcript, &body).is_ok());
                let secret = authenticated.ok_or(LinkFault::Secret)?;
                self.stage = Stage::Authenticated;
                if self.role == Role::Acceptor {
                    self.prove(secret, out);
                }
                Ok(true)
            }
            _ => Err(LinkFault::OutOfTurn),
        }
    }

    /// Returns the peer's hello once the peer is authenticated.
    pub(super) fn authenticated_peer(&self) -> Option<&PeerHello> {
        self.theirs.as_ref().filter(|_| self.stage == Stage::Authenticated)
    }

    /// Returns the node information that this node sent in its hello.
    pub(super) fn ours(&self) -> &Introduction {
        &self.ours
    }

    /// Decodes the peer's hello and checks that the two nodes are compatible.
    fn decode_hello(&self, hello: Bytes) -> Result<PeerHello, LinkFault> {
        let mut reader = Reader::new(hello.clone());
        let (Some(oldest), Some(newest)) = (reader.byte(), reader.byte()) else { return Err(LinkFault::Malformed) };
        // Checked before the rest is read, because only this part is the same in every version.
        let common = self.versions.common(Versions { oldest, newest });
        let version = common.ok_or(LinkFault::Version { oldest, newest })?;
        let rest = reader.bytes(NONCE_BYTES).and_then(|_| Some((reader.number()?, Introduction::read(&mut reader)?)));
        let (frame_bytes_max, introduction) = rest.ok_or(LinkFault::Malformed)?;
        // Session ids are random, so two processes never share one, even with copies of one data directory. If both the
        // node id and the session match, this node has dialed itself. The proof is still required, because the peer
        // could be echoing our hello.
        if (introduction.node == self.ours.node) != (introduction.life == self.ours.life) {
            return Err(LinkFault::Double);
        }
        if introduction.id_length != self.ours.id_length {
            return Err(LinkFault::IdLength { theirs: introduction.id_length });
        }
        Ok(PeerHello { introduction, version, frame_bytes_max, hello })
    }

    /// Returns the bytes that a proof by `prover` covers. Each hello is length-prefixed, so that different pairs of
    /// hellos never produce the same bytes.
    fn transcript(&self, prover: Role) -> Vec<u8> {
        let theirs = self.theirs.as_ref().map(|theirs| &theirs.hello[..]).unwrap_or_default();
        let (dialer, acceptor) = match self.role {
            Role::Dialer => (&self.hello[..], theirs),
            Role::Acceptor => (theirs, &self.hello[..]),
        };
        let mut transcript = LABEL.to_vec();
        transcript.push(prover.byte());
        for hello in [dialer, acceptor] {
            transcript.extend_from_slice(&(hello.len() as u64).to_le_bytes());
            transcript.extend_from_slice(hello);
        }
        transcript
    }

    fn prove(&self, secret: &hmac::Key, out: &mut BytesMut) {
        frame::put(out, PROOF, hmac::sign(secret, &self.transcript(self.role)).as_ref());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn introduction() -> impl Strategy<Value = Introduction> {
        let names = (1u64.., 1u64.., any::<u64>(), any::<Option<u64>>());
        let address = prop::option::of(prop::sample::select(vec!["a.b:1", "10.0.0.1", "[::1]:65535", "[2001:db8::1]"]));
        (names, 0u8..17, 1u16..=1024, address, any::<u16>(), any::<bool>()).prop_map(
            |((node, session, incarnation, cluster), id_length, shards, address, port, channels)| Introduction {
                node: NodeId(node),
                life: NodeSession(session),
                incarnation,
                cluster,
                id_length,
                shards,
                address: address.and_then(NodeAddress::parse),
                port,
                channels,
            },
        )
    }

    proptest! {
        #[test]
        fn an_introduction_round_trips(introduction in introduction(), more in any::<Vec<u8>>()) {
            let mut out = BytesMut::new();
            introduction.put(&mut out);
            for cut in 0..out.len() {
                let short = Bytes::copy_from_slice(&out[..cut]);
                prop_assert_eq!(Introduction::read(&mut Reader::new(short)), None);
            }
            out.put_slice(&more);
            prop_assert_eq!(Introduction::read(&mut Reader::new(out.freeze())), Some(introduction));
        }
    }

    #[test]
    fn the_longest_hello_fits_its_frame() {
        let longest = Introduction {
            node: NodeId(u64::MAX),
            life: NodeSession(u64::MAX),
            incarnation: u64::MAX,
            cluster: Some(u64::MAX),
            id_length: 16,
            shards: 1024,
            address: Some(NodeAddress { host: "a".repeat(253), port: Some(u16::MAX) }),
            port: u16::MAX,
            channels: true,
        };
        let mut out = BytesMut::new();
        let _ = Handshake::new(Role::Dialer, Versions::OURS, longest, u64::MAX, [0; NONCE_BYTES], &mut out);
        assert!(out.len() < FRAME_BYTES_MAX / 2, "{}", out.len());
    }

    #[test]
    fn common_returns_the_newest_shared_version() {
        let versions = |oldest, newest| Versions { oldest, newest };
        for (ours, theirs, common) in [
            (versions(1, 1), versions(1, 1), Some(1)),
            (versions(1, 2), versions(2, 3), Some(2)),
            (versions(1, 1), versions(2, 3), None),
            (versions(4, 5), versions(2, 3), None),
            (versions(1, 9), versions(3, 2), None),
        ] {
            assert_eq!((ours.common(theirs), theirs.common(ours)), (common, common), "{ours:?} {theirs:?}");
        }
    }

    #[test]
    fn a_node_is_dialed_at_its_advertised_or_source_address() {
        let from = "::ffff:10.0.0.7".parse().unwrap();
        let plain = Introduction {
            node: NodeId(1),
            life: NodeSession(1),
            incarnation: 1,
            cluster: None,
            id_length: 4,
            shards: 1,
            address: None,
            port: 4001,
            channels: false,
        };
        assert_eq!(plain.address_seen(from).to_string(), "10.0.0.7:4001");
        let named = Introduction { address: NodeAddress::parse("node-1"), ..plain.clone() };
        assert_eq!(named.address_seen(from).to_string(), "node-1:4001");
        let whole = Introduction { address: NodeAddress::parse("node-1:5"), ..plain };
        assert_eq!(whole.address_seen(from).to_string(), "node-1:5");
    }
}
