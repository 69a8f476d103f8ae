//! The forwarder's settings, which its node passes at the start.

/// The limits of a forwarder, and the node's rules for options.
#[derive(Clone, Debug)]
pub struct Settings {
    /// A random name for this process, without a slash.
    pub process: String,
    /// The most rows of a round. A channel must remember several times as many keys.
    pub rows_max: usize,
    /// The most waiting lanes in memory. Further ones take turns with them.
    pub lanes_max: usize,
    /// The size limit of a request's body.
    pub body_bytes_max: usize,
    /// Whether the node takes the name of an option, as it is written, for this one.
    pub is_same_name: fn(&str, &str) -> bool,
    /// The milliseconds of a duration in JSON, if it is valid.
    pub millis: fn(&str) -> Option<u64>,
}
