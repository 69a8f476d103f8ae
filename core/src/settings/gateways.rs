//! The settings that enable other protocols. All are off by default.

use std::sync::Arc;

use super::NodeAddress;
use super::value::Parsed;
use crate::base::name::{ChannelName, is_segment};
use crate::base::text::shorten;

/// The most tunnels.
const TUNNELS_MAX: usize = 256;

/// An entry of `WRS_TUNNELS`.
#[derive(Clone, Debug)]
pub(crate) struct Tunnel {
    pub(crate) name: String,
    /// The tunnel's destination, which always has a port.
    pub(crate) target: NodeAddress,
}

impl Tunnel {
    /// The channel name on which a user needs both rights. Returns `None` if `name` is not valid.
    pub(crate) fn right(name: &str) -> Option<ChannelName> {
        ChannelName::parse(&format!("tunnel:{name}")).ok().filter(|_| is_segment(name))
    }
}

pub(super) fn parse_tunnels(text: &str) -> Parsed<Vec<Tunnel>> {
    let mut tunnels: Vec<Tunnel> = Vec::new();
    for entry in text.split(|c: char| c == ',' || c.is_whitespace()).filter(|entry| !entry.is_empty()) {
        let parsed =
            entry.split_once('=').filter(|(name, _)| Tunnel::right(name).is_some()).and_then(|(name, target)| {
                Some(Tunnel {
                    name: name.to_owned(),
                    target: NodeAddress::parse(target).filter(|address| address.port.is_some())?,
                })
            });
        let tunnel =
            parsed.ok_or_else(|| format!("{} is not NAME=HOST:PORT, such as vnc=127.0.0.1:5900", shorten(entry)))?;
        if tunnels.iter().any(|other| other.name == tunnel.name) {
            return Err(format!("the tunnel {} is listed twice", tunnel.name));
        }
        if tunnels.len() == TUNNELS_MAX {
            return Err(format!("must have at most {TUNNELS_MAX} tunnels"));
        }
        tunnels.push(tunnel);
    }
    Ok(tunnels)
}

/// The namespaces of SocketCluster's names that have none.
#[derive(Debug)]
pub(crate) struct DefaultNamespaces {
    pub(crate) channels: String,
    pub(crate) procedures: String,
}

pub(super) fn parse_namespaces(text: &str) -> Parsed<Option<Arc<DefaultNamespaces>>> {
    let (channels, procedures) = text.split_once(',').map(|(a, b)| (a.trim(), b.trim())).unwrap_or_default();
    if !is_segment(channels) || !is_segment(procedures) {
        return Err("must be two namespaces, for channels and for procedures, such as chat,rpc".to_owned());
    }
    Ok(Some(Arc::new(DefaultNamespaces { channels: channels.to_owned(), procedures: procedures.to_owned() })))
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Gateways {
    /// `WRS_HTTP2`.
    pub(crate) http2: bool,
    /// `WRS_GRPC`.
    pub(crate) grpc: bool,
    /// `WRS_TUNNELS`.
    pub(crate) tunnels: Vec<Tunnel>,
    /// `WRS_SOCKJS`.
    pub(crate) sockjs: bool,
    /// `WRS_JSONP`.
    pub(crate) jsonp: bool,
    /// `WRS_SOCKETCLUSTER`.
    pub(crate) socketcluster: Option<Arc<DefaultNamespaces>>,
}

impl Gateways {
    /// Whether any of them has HTTP routes of its own.
    pub(crate) fn has_routes(&self) -> bool {
        self.grpc || !self.tunnels.is_empty() || self.sockjs || self.jsonp || self.socketcluster.is_some()
    }
}
