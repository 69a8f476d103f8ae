//! Opens a tunnel through the proxy of `WRS_HOOKS_PROXY`.
//!
//! The proxy is given the IP address that has passed the address filter. With a host name, it could resolve another address.

use std::net::{SocketAddr, TcpStream};

use smol::Async;
use smol::io::{AsyncReadExt, AsyncWriteExt};
use ureq_proto::client::MAX_RESPONSE_HEADERS;
use ureq_proto::parser::try_parse_response;
use wrs_core::config::Proxy;

/// The limit for the proxy's response.
const RESPONSE_BYTES_MAX: usize = 8 << 10;

/// Asks the proxy at the other end of `tcp` for a tunnel to `to`.
pub(super) async fn open(tcp: &mut Async<TcpStream>, proxy: &Proxy, to: SocketAddr) -> Result<(), String> {
    let failed = |error| format!("the connection to the proxy failed: {error}");
    let mut request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n").into_bytes();
    if let Some(authorization) = proxy.authorization() {
        request.extend([b"Proxy-Authorization: ", authorization.expose(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    tcp.write_all(&request).await.map_err(failed)?;
    // HTTP and TLS servers wait for the client, so no byte of the tunnel can follow the response yet.
    let (mut received, mut buffer) = (Vec::new(), [0; 1_024]);
    let status = loop {
        let count = tcp.read(&mut buffer).await.map_err(failed)?;
        received.extend(buffer.iter().take(count));
        match try_parse_response::<MAX_RESPONSE_HEADERS>(&received) {
            Ok(Some((_, response))) => break response.status().as_u16(),
            Ok(None) if count == 0 => return Err("the proxy closed the connection".to_owned()),
            Ok(None) if received.len() < RESPONSE_BYTES_MAX => {}
            Ok(None) | Err(_) => return Err("the proxy's response is not valid HTTP".to_owned()),
        }
    };
    match status {
        200..300 => Ok(()),
        407 => Err("the proxy responded with 407; check the credentials in WRS_HOOKS_PROXY".to_owned()),
        _ => Err(format!("the proxy responded with {status}")),
    }
}
