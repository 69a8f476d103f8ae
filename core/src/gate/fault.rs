//! Why a connection between nodes ended, or never became a link.

use std::fmt;

/// What the other end did wrong.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkFault {
    /// It does not speak this protocol.
    NotALink,
    /// It speaks TLS, and this node has no certificate for its links.
    Encrypted,
    /// It speaks none of this node's versions of the protocol.
    Version {
        /// The oldest that it speaks.
        oldest: u8,
        /// The newest.
        newest: u8,
    },
    /// It has another `WRS_CLUSTER_SECRET`.
    Secret,
    /// It has another `WRS_ID_LENGTH`.
    IdLength {
        /// The other end's value.
        theirs: u8,
    },
    /// It is this very node.
    Oneself,
    /// It is another node with this node's id, for example one with a copy of its data directory.
    Double,
    /// It sent a frame that is not valid.
    Malformed,
    /// It sent a frame whose checksum is wrong.
    Damaged,
    /// It sent a frame that is too long.
    TooLong,
    /// It sent a frame at the wrong time.
    OutOfTurn,
    /// It has acknowledged mail that was never sent, or has left some out.
    Miscounted,
    /// It did not introduce itself within `WRS_HANDSHAKE_TIMEOUT`.
    Slow,
    /// Too many connections have not proven themselves, and this one was the oldest.
    Crowded,
    /// This node knows as many others as it can ([`NODES_MAX`](super::NODES_MAX)).
    Full,
    /// The two nodes have a link already.
    Superfluous,
}

impl LinkFault {
    /// Returns the byte that tells the other end. Details that do not fit into it are known at the other end anyway.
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

    /// Reads what the other end says was wrong with this node. An unknown byte counts as [`LinkFault::Malformed`].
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

/// Why a connection ended, or why a dial led to no link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkEnd {
    /// The other end did something wrong.
    Fault(LinkFault),
    /// The other end says that this node did something wrong.
    Refused(LinkFault),
    /// Nobody was reached.
    Unreachable(String),
    /// The other end, or the network, has closed the connection.
    Ended,
    /// The other end broke TLS.
    Broken(String),
    /// Nothing was heard for `WRS_NODE_MIN_ELECTION_TIMEOUT`.
    Silent,
    /// A newer connection took its place.
    Replaced,
    /// This node needed the connection no longer.
    HungUp,
    /// The life of one of the two has ended.
    Over,
}

impl LinkEnd {
    /// Whether the two nodes differ in a setting that must be the same. Trying again does not help then.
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

    /// Whether an operator should know of it, because a node or a stranger does something wrong.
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
    fn what_one_end_says_of_a_fault_the_other_understands() {
        for code in 1..=16 {
            assert_eq!(LinkFault::from_code(code).code(), code);
        }
        assert_eq!(LinkFault::from_code(0), LinkFault::Malformed);
        assert_eq!(LinkFault::from_code(200), LinkFault::Malformed);
    }
}
