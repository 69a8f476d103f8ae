//! The modules of `wire` in which an item has been renamed, with its released name.

/// The compact encoding of peer messages.
pub mod compact {
    pub use crate::codec::compact::put_node_session as put_life;
    pub use crate::codec::compact::*;
}

/// The JSON objects of messages and events.
pub mod events {
    pub use crate::codec::events::DeliveredMessage as Told;
    pub use crate::codec::events::*;
}

/// The WebSocket handshake.
pub mod handshake {
    pub use crate::codec::handshake::DeflateParameters as DeflateTerms;
    pub use crate::codec::handshake::*;
}

/// HTTP/1.1.
pub mod http {
    pub use crate::codec::http::ResponseFraming as Terms;
    pub use crate::codec::http::*;
}
