//! Opens a connection for a request: to the first permitted address that responds, directly or through a proxy, and
//! with TLS if the URL asks for it.

use std::cell::OnceCell;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use futures_rustls::TlsConnector;
use rustls::RootCertStore;
use rustls::pki_types::ServerName;
use smol::future::or;
use smol::{Async, Timer};
use wrs_client::{Stream, first_connected};
use wrs_core::config::Proxy;
use wrs_core::host::UrlRequest;
use wrs_core::unstable::webhook::Callable;

use super::dns::DnsCache;
use super::filter::Filter;
use super::tunnel;
use crate::net::descriptors::{Purpose, outgoing_socket};
use crate::net::tcp::limit_unsent;
use crate::services::tls;

/// How many addresses of a host are tried, and the timeout for each.
const ADDRESSES_MAX: usize = 4;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const NO_ADDRESS: &str = "the host name has no address";

pub(super) struct Connector {
    callable: Callable,
    proxy: OnceCell<Proxy>,
    /// An error here fails only the requests that need TLS.
    tls: Result<TlsConnector, String>,
    dns: DnsCache,
}

impl Connector {
    pub(super) fn new(callable: Callable, roots: RootCertStore) -> Self {
        Connector { callable, proxy: OnceCell::new(), tls: tls::connector(roots), dns: DnsCache::new() }
    }

    /// Makes all later connections through a proxy. Only the first call has an effect.
    pub(super) fn use_proxy(&self, proxy: Proxy) {
        self.proxy.get_or_init(|| proxy);
    }

    /// If all of the host's addresses fail, the error is that of the last one to fail.
    pub(super) async fn connect(&self, request: &UrlRequest, filter: Filter) -> Result<Stream, String> {
        let addresses = alternate_families(self.dns.resolve(&request.host).await?);
        let attempts = addresses.into_iter().take(ADDRESSES_MAX).map(|address| async move {
            let to = SocketAddr::new(address, request.port);
            filter.check(&self.callable, to)?;
            match self.proxy.get().filter(|proxy| proxy.applies_to(address)) {
                Some(proxy) => self.open_tunnel(proxy, to).await,
                None => open_tcp(to).await.map_err(|error| format!("cannot connect: {error}")),
            }
        });
        self.secure(request, first_connected(attempts, NO_ADDRESS.to_owned()).await?).await
    }

    /// The operator has chosen the proxy, so the address filter does not apply to it.
    async fn open_tunnel(&self, proxy: &Proxy, to: SocketAddr) -> Result<Async<TcpStream>, String> {
        let unreachable = |why| format!("cannot connect to the proxy: {why}");
        let addresses = alternate_families(self.dns.resolve(proxy.host()).await.map_err(unreachable)?);
        let attempts = addresses.into_iter().take(ADDRESSES_MAX).map(|ip| open_tcp(SocketAddr::new(ip, proxy.port())));
        let connected = first_connected(attempts, io::Error::other(NO_ADDRESS)).await;
        let mut tcp = connected.map_err(|error| unreachable(error.to_string()))?;
        let timed_out = async {
            Timer::after(CONNECT_TIMEOUT).await;
            Err(format!("the proxy opened no tunnel within {} s", CONNECT_TIMEOUT.as_secs()))
        };
        or(tunnel::open(&mut tcp, proxy, to), timed_out).await?;
        Ok(tcp)
    }

    async fn secure(&self, request: &UrlRequest, tcp: Async<TcpStream>) -> Result<Stream, String> {
        if !request.is_tls {
            return Ok(Stream::Plain(tcp));
        }
        let name = ServerName::try_from(request.host.clone()).map_err(|error| error.to_string())?;
        let tls = self.tls.as_ref().map_err(Clone::clone)?;
        let failed = |error| tls::describe(&error).unwrap_or_else(|| format!("TLS: {error}"));
        let stream = tls.connect(name, tcp).await.map_err(failed)?;
        Ok(Stream::Tls(Box::new(stream)))
    }
}

/// Does what `Async::connect` does, but on a socket that leaves the node its own file descriptors.
async fn connect_tcp(to: SocketAddr) -> io::Result<Async<TcpStream>> {
    let socket = outgoing_socket(to, Purpose::Request)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&to.into()) {
        #[cfg(unix)]
        Err(error) if rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::INPROGRESS) => {}
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        result => result?,
    }
    let tcp = Async::new_nonblocking(TcpStream::from(socket))?;
    tcp.writable().await?;
    tcp.get_ref().take_error()?.map_or(Ok(tcp), Err)
}

async fn open_tcp(to: SocketAddr) -> io::Result<Async<TcpStream>> {
    let timed_out = async {
        Timer::after(CONNECT_TIMEOUT).await;
        Err(io::ErrorKind::TimedOut.into())
    };
    let tcp = or(connect_tcp(to), timed_out).await?;
    // The head and the body are separate writes. If this fails, the body is only delayed briefly.
    let _ = tcp.get_ref().set_nodelay(true);
    // The timeout cannot see the progress of bytes that wait in the kernel.
    limit_unsent(&socket2::SockRef::from(tcp.get_ref()));
    Ok(tcp)
}

/// Alternates IPv6 and IPv4 addresses, starting with the resolver's first choice (RFC 8305 section 4). Otherwise an unreachable family
/// could use up all connection attempts.
fn alternate_families(addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    let preferred = addresses.first().map(IpAddr::is_ipv4);
    let (first, second): (Vec<_>, Vec<_>) = addresses.iter().partition(|address| Some(address.is_ipv4()) == preferred);
    (0..addresses.len()).flat_map(|index| [first.get(index), second.get(index)]).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_families_alternate() {
        let list = |text: &str| text.split_whitespace().map(|address| address.parse().unwrap()).collect::<Vec<_>>();
        for (resolved, wanted) in [
            ("::1 ::2 ::3 ::4 127.0.0.1 127.0.0.2", "::1 127.0.0.1 ::2 127.0.0.2 ::3 ::4"),
            ("127.0.0.1 ::1 ::2", "127.0.0.1 ::1 ::2"),
            ("", ""),
        ] {
            assert_eq!(alternate_families(list(resolved)), list(wanted));
        }
    }
}
