//! The released counters, gauges and limits, which are a subset of the internal ones.

use crate::telemetry::metrics::{self as internal, Metrics};

/// Defines a released enum whose variants all exist in the internal enum of the same name.
macro_rules! subset {
    ($(#[$doc:meta])* $name:ident { $($variant:ident)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[allow(missing_docs)]
        pub enum $name { $($variant,)* }

        impl $name {
            pub(super) const fn to_internal(self) -> internal::$name {
                match self { $($name::$variant => internal::$name::$variant,)* }
            }
        }
    };
}

subset! {
    /// A value that only increases.
    Counter {
        ConnectionsAccepted BytesIn BytesOut MessageBytesIn MessagesOut MessagesRefused Undelivered ClientsJoined
        SlowClients Paused RateLimited ChannelsCreated ChannelsDeleted ChannelsTimedOut PeerMessages PeerBytes
        HttpFaults TlsFaults LinkFaults LinkBytesIn LinkBytesOut LogWrites Unmailed FellBehind Gaps HistoryEvicted
        HookCalls HookFailures
    }
}

subset! {
    /// A value that goes up and down.
    Gauge {
        Clients Connections Channels Draining Links Apart DiskPaused Ready Led Leads Members LiveMembers Unsent
        History Hooks
    }
}

subset! {
    /// A limit that rejects clients or requests.
    Limit {
        Clients ClientsPerAddress ChannelClients Channels CreateRate MessageSize BodySize HeaderSize
        HandshakeTimeout KeepaliveTimeout OpenFiles Unsent
    }
}

impl Limit {
    /// Every limit, in order.
    pub const ALL: [Limit; 12] = [
        Limit::Clients,
        Limit::ClientsPerAddress,
        Limit::ChannelClients,
        Limit::Channels,
        Limit::CreateRate,
        Limit::MessageSize,
        Limit::BodySize,
        Limit::HeaderSize,
        Limit::HandshakeTimeout,
        Limit::KeepaliveTimeout,
        Limit::OpenFiles,
        Limit::Unsent,
    ];

    /// The setting that changes it.
    pub const fn as_str(self) -> &'static str {
        self.to_internal().setting()
    }

    pub(super) fn from_internal(limit: internal::Limit) -> Option<Self> {
        Limit::ALL.into_iter().find(|released| released.to_internal() == limit)
    }
}

impl Metrics {
    /// Increases a counter.
    pub fn add(&mut self, counter: Counter, by: u64) {
        self.increase(counter.to_internal(), by);
    }

    /// Sets a gauge.
    pub fn set(&mut self, gauge: Gauge, value: u64) {
        self.set_gauge(gauge.to_internal(), value);
    }

    /// Returns the value of a counter.
    pub fn counter(&self, counter: Counter) -> u64 {
        self.counter_value(counter.to_internal())
    }

    /// Returns the value of a gauge.
    pub fn gauge(&self, gauge: Gauge) -> u64 {
        self.gauge_value(gauge.to_internal())
    }

    /// Counts a rejection by a limit.
    pub fn limited(&mut self, limit: Limit) {
        self.count_limit(limit.to_internal());
    }
}
