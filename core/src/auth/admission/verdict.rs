//! The answer to a client that asks for a seat.

/// What the home says to a client that wants to join.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// It is counted and, if it pulls, queued at the tail.
    Seated,
    /// The node has as many clients as it may.
    NodeFull,
    /// The channel has as many clients as it may.
    ChannelFull,
    /// As many clients of the node have this one's address as may.
    AddressFull,
    /// The channel is gone.
    Absent,
    /// The channel's home may not decide now; later it may.
    Undecided,
}
