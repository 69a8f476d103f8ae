//! The HTTP proxy for webhook requests (`WRS_HOOKS_PROXY` and `WRS_HOOKS_NO_PROXY`).

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;

use super::value::Parsed;
use super::{AddressBlock, NodeAddress, Secret};

/// An HTTP proxy that supports `CONNECT`.
#[derive(Clone, Debug)]
pub struct Proxy {
    host: String,
    port: u16,
    authorization: Option<Secret>,
    exceptions: Vec<AddressBlock>,
}

impl Proxy {
    /// Reads `http://[user:password@]host[:port]`. The error never quotes the text.
    pub(super) fn read(text: &str) -> Parsed<Self> {
        let invalid = || "must be http://HOST:PORT or http://USER:PASSWORD@HOST:PORT".to_owned();
        let (_, rest) =
            text.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("http")).ok_or_else(invalid)?;
        let (credentials, address) = rest.rsplit_once('@').map_or((None, rest), |(left, right)| (Some(left), right));
        let NodeAddress { host, port } = NodeAddress::parse(address.trim_end_matches('/')).ok_or_else(invalid)?;
        credentials.map_or(Ok(()), super::reference::refuse_password)?;
        let authorization = credentials.map(|text| {
            let mut pair: Vec<u8> = percent_decode_str(text).collect();
            pair.extend((!text.contains(':')).then_some(b':'));
            Secret::new(format!("Basic {}", STANDARD.encode(pair)))
        });
        Ok(Proxy { host, port: port.unwrap_or(80), authorization, exceptions: Vec::new() })
    }

    pub(crate) fn except(self, exceptions: &[AddressBlock]) -> Self {
        Proxy { exceptions: exceptions.to_vec(), ..self }
    }

    /// The proxy's host name or IP address.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The proxy's port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The value of the `Proxy-Authorization` header, if the proxy's URL has credentials.
    pub fn authorization(&self) -> Option<&Secret> {
        self.authorization.as_ref()
    }

    /// Whether connections to this address go through the proxy.
    pub fn applies_to(&self, address: IpAddr) -> bool {
        !self.exceptions.iter().any(|block| block.contains(address))
    }
}
