//! The settings that enable other protocols. All are off by default.

#[derive(Clone, Default, Debug)]
pub(crate) struct Gateways {
    /// `WRS_HTTP2`.
    pub(crate) http2: bool,
    /// `WRS_GRPC`.
    pub(crate) grpc: bool,
}

impl Gateways {
    /// Whether any of them has HTTP routes of its own.
    pub(crate) fn has_routes(&self) -> bool {
        self.grpc
    }
}
