//! The settings that enable other protocols. All are off by default.

#[derive(Clone, Default, Debug)]
pub(crate) struct Gateways {
    /// `WRS_HTTP2`.
    pub(crate) http2: bool,
}
