//! The reasons why a link, the connection between two cluster nodes, closed or could not be established.

use std::fmt;

use crate::settings::PROTOCOL_MIN;

/// Why a peer's connection is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkFault {
    /// The peer does not use the cluster protocol.
    NotALink,
    /// The peer uses TLS, but this node has no certificate for its links.
    Encrypted,
    /// The two nodes have no protocol version in common.
    Version {
        /// The peer's oldest version.
        oldest: u8,
        /// The peer's newest version.
        newest: u8,
    },
    /// The peer has a different `WRS_CLUSTER_SECRET`.
    Secret,
    /// The peer has a different `WRS_ID_LENGTH`.
    IdLength {
        /// The peer's value.
        theirs: u8,
    },
    /// The peer is this node itself.
    Oneself,
    /// The peer is another node with this node's id, for example one with a copy of its data directory.
    Double,
    /// The peer sent an invalid frame.
    Malformed,
    /// The peer sent a frame with a wrong checksum.
    Damaged,
    /// The peer sent a frame that is too long.
    TooLong,
    /// The peer sent a frame that is unexpected in the current state.
    OutOfTurn,
    /// The peer acknowledged a message that was never sent, or skipped a message.
    Miscounted,
    /// The peer did not complete the handshake within `WRS_HANDSHAKE_TIMEOUT`.
    Slow,
    /// There are too many unauthenticated connections, and this one was the oldest.
    Crowded,
    /// This node has reached its limit on known peers ([`NODES_MAX`](super::NODES_MAX)).
    Full,
    /// The two nodes already have a link.
    Superfluous,
}

impl LinkFault {
    /// Returns the reason code for a `REFUSE` frame. It omits the details, which the peer already knows.
    pub(super) fn code(self) -> u8 {
        match self {
            LinkFault::NotALink => 1,
            LinkFault::Version { .. } => 2,
            LinkFault::Secret => 3,
            LinkFault::IdLength { .. } => 4,
            LinkFault::Oneself => 5,
            LinkFault::Malformed => 6,
            LinkFault::TooLong => 7,
            LinkFault::OutOfTurn => 8,
            LinkFault::Miscounted => 9,
            LinkFault::Slow => 10,
            LinkFault::Crowded => 11,
            LinkFault::Full => 12,
            LinkFault::Superfluous => 13,
            LinkFault::Double => 14,
            LinkFault::Damaged => 15,
            LinkFault::Encrypted => 16,
        }
    }

    /// Decodes the reason code of a `REFUSE` frame. An unknown code becomes [`LinkFault::Malformed`].
    pub(super) fn from_code(code: u8) -> LinkFault {
        match code {
            1 => LinkFault::NotALink,
            2 => LinkFault::Version { oldest: 0, newest: 0 },
            3 => LinkFault::Secret,
            4 => LinkFault::IdLength { theirs: 0 },
            5 => LinkFault::Oneself,
            7 => LinkFault::TooLong,
            8 => LinkFault::OutOfTurn,
            9 => LinkFault::Miscounted,
            10 => LinkFault::Slow,
            11 => LinkFault::Crowded,
            12 => LinkFault::Full,
            13 => LinkFault::Superfluous,
            14 => LinkFault::Double,
            15 => LinkFault::Damaged,
            16 => LinkFault::Encrypted,
            _ => LinkFault::Malformed,
        }
    }
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkFault::NotALink => f.write_str("the peer does not speak the cluster protocol"),
            LinkFault::Encrypted => f.write_str("the peer uses TLS, but this node has no WRS_NODE_SSL_CERT_PATH"),
            LinkFault::Version { oldest: 0, newest: 0 } => {
                f.write_str("the peer uses an incompatible protocol version")
            }
            LinkFault::Version { newest, .. } if *newest < PROTOCOL_MIN => write!(
                f,
                "the peer runs a version of wrs before 0.12 (protocol version {newest}), which cannot share a cluster with this one; \
                 upgrade all nodes to 0.12 first"
            ),
            LinkFault::Version { oldest, newest } => {
                write!(f, "the peer supports protocol versions {oldest} to {newest}, none of which this node supports")
            }
            LinkFault::Secret => f.write_str("the peer has a different WRS_CLUSTER_SECRET"),
            LinkFault::IdLength { theirs: 0 } => f.write_str("the peer has a different WRS_ID_LENGTH"),
            LinkFault::IdLength { theirs } => write!(f, "the peer's WRS_ID_LENGTH is {theirs}"),
            LinkFault::Oneself => f.write_str("the peer is this node itself"),
            LinkFault::Double => f.write_str("the peer has this node's id, possibly from a copy of its data directory"),
            LinkFault::Malformed => f.write_str("the peer sent a malformed frame"),
            LinkFault::Damaged => f.write_str("a frame from the peer was corrupted in transit"),
            LinkFault::TooLong => f.write_str("the peer sent a frame that is too long"),
            LinkFault::OutOfTurn => f.write_str("the peer sent an unexpected frame"),
            LinkFault::Miscounted => f.write_str("the peer's message count does not match the messages sent"),
            LinkFault::Slow => f.write_str("the handshake timed out"),
            LinkFault::Crowded => f.write_str("too many handshakes are pending"),
            LinkFault::Full => f.write_str("the limit on known nodes is reached"),
            LinkFault::Superfluous => f.write_str("the two nodes are already connected"),
        }
    }
}

/// Why a connection closed, or why a dial did not result in a link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkEnd {
    /// This node rejected the peer.
    Fault(LinkFault),
    /// The peer rejected this node.
    Refused(LinkFault),
    /// The dial failed.
    Unreachable(String),
    /// The peer or the network closed the connection.
    Ended,
    /// A TLS error occurred.
    Broken(String),
    /// Nothing was received for `WRS_NODE_MIN_ELECTION_TIMEOUT`.
    Silent,
    /// A newer connection replaced it.
    Replaced,
    /// This node no longer needed the connection.
    HungUp,
    /// The session of one of the two nodes has ended.
    Over,
}

impl LinkEnd {
    /// Returns whether the two nodes differ in a setting that must match, so that retrying does not help.
    pub(crate) fn is_disagreement(&self) -> bool {
        match self {
            LinkEnd::Fault(fault) | LinkEnd::Refused(fault) => matches!(
                fault,
                LinkFault::Secret | LinkFault::IdLength { .. } | LinkFault::Version { .. } | LinkFault::Encrypted
            ),
            LinkEnd::Broken(_) => true,
            _ => false,
        }
    }

    /// Returns whether the reason is an error on either side, which the operator should see.
    pub(super) fn is_fault(&self) -> bool {
        match self {
            LinkEnd::Fault(fault) | LinkEnd::Refused(fault) => {
                !matches!(fault, LinkFault::Superfluous | LinkFault::Oneself)
            }
            LinkEnd::Broken(_) => true,
            LinkEnd::Unreachable(_)
            | LinkEnd::Ended
            | LinkEnd::Silent
            | LinkEnd::Replaced
            | LinkEnd::HungUp
            | LinkEnd::Over => false,
        }
    }
}

impl fmt::Display for LinkEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkEnd::Fault(fault) => write!(f, "{fault}"),
            LinkEnd::Refused(fault) => write!(f, "the other node rejected the connection and reported: {fault}"),
            LinkEnd::Unreachable(why) => write!(f, "the peer cannot be reached: {why}"),
            LinkEnd::Ended => f.write_str("the connection was closed"),
            LinkEnd::Broken(why) => write!(f, "TLS: {why}"),
            LinkEnd::Silent => f.write_str("the peer stopped responding"),
            LinkEnd::Replaced => f.write_str("a newer connection replaced this one"),
            LinkEnd::HungUp => f.write_str("the link is no longer needed"),
            LinkEnd::Over => f.write_str("the peer or this node started a new session"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_codes_round_trip() {
        for code in 1..=16 {
            assert_eq!(LinkFault::from_code(code).code(), code);
        }
        assert_eq!(LinkFault::from_code(0), LinkFault::Malformed);
        assert_eq!(LinkFault::from_code(200), LinkFault::Malformed);
    }
}
