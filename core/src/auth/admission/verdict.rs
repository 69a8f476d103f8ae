//! The result of a subscription request.

/// Whether a client may join a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The client is admitted and, if it pulls, appended to the round-robin queue.
    Admitted,
    /// The node has reached its client limit.
    NodeFull,
    /// The channel has reached its client limit.
    ChannelFull,
    /// The client's address has reached its limit on this node.
    AddressFull,
    /// The channel does not exist.
    Absent,
    /// The channel's owner is temporarily unable to decide.
    Undecided,
}
