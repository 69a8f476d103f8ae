//! The kinds of measured servers, and their endpoints. wrs creates channels through its HTTP API, and peers have fixed
//! paths.

use super::wire::{Stream, Wire};
use std::io::{self, Read, Write};
use std::net::SocketAddr;

/// A server that is listening.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Service {
    /// wrs, which creates channels through its HTTP API.
    Relay(SocketAddr),
    /// Another WebSocket server, with the paths `/echo` and `/pub`.
    Peer(SocketAddr),
}

/// The endpoint of a channel.
#[derive(Clone, Debug)]
pub struct Room {
    /// The server's address.
    pub address: SocketAddr,
    /// Path and query of the handshake.
    pub path: String,
    /// Whether to use TLS or compression.
    pub wire: Wire,
}

impl Room {
    /// An endpoint without TLS and compression.
    pub fn plain(address: SocketAddr, path: String) -> Self {
        Room { address, path, wire: Wire::Plain }
    }
}

impl Service {
    /// The server's address.
    pub fn address(&self) -> SocketAddr {
        match *self {
            Self::Relay(address) | Self::Peer(address) => address,
        }
    }

    /// Returns the endpoint of a channel with this pattern, such as `echo` or `pub-sub`. On wrs, it creates the
    /// channel.
    ///
    /// # Errors
    /// Fails if a peer does not support the pattern, or wrs refuses to create the channel.
    pub fn room(&self, pattern: &str) -> io::Result<Room> {
        self.nth_room(pattern, 0, Wire::Plain)
    }

    /// Returns the endpoint of one of several channels with this pattern, numbered from 0.
    ///
    /// # Errors
    /// As [`Service::room`].
    pub fn nth_room(&self, pattern: &str, number: usize, wire: Wire) -> io::Result<Room> {
        let address = self.address();
        let path = match (self, pattern, number) {
            (Self::Relay(_), ..) => {
                let (id, token) = Self::make(&mut Stream::connect(address, wire)?, address, pattern, false)?;
                format!("/channels/{id}/connect?token={token}")
            }
            (_, "echo", _) => "/echo".into(),
            (_, "pub-sub", 0) => "/pub".into(),
            _ => return Err(io::Error::other(format!("a peer has no {pattern}"))),
        };
        Ok(Room { address, path, wire })
    }

    /// Creates a channel on wrs, optionally with a default history. Returns its id and token.
    ///
    /// # Errors
    /// Fails if the server does not create the channel.
    pub fn make(
        stream: &mut (impl Read + Write),
        address: SocketAddr,
        pattern: &str,
        history: bool,
    ) -> io::Result<(String, String)> {
        // Disable the timeout, so that the channel survives a long measurement without messages.
        let history = if history { r#","history":true"# } else { "" };
        let body = format!(r#"{{"pattern":"{pattern}","timeout":-1{history}}}"#);
        channel(&call(stream, address, "POST", "/channels", &body)?)
    }
}

/// Extracts the id and token from the response to a channel's creation.
pub fn channel(response: &str) -> io::Result<(String, String)> {
    let response: serde_json::Value = serde_json::from_str(response)?;
    let text = |value: Option<&serde_json::Value>| value.and_then(|value| value.as_str()).map(str::to_owned);
    let id = text(response.get("data").and_then(|data| data.get("id")));
    let token = text(response.get("token"));
    id.zip(token).ok_or_else(|| io::Error::other(format!("no id and token in {response}")))
}

/// Sends one request with `Connection: close`, and returns the body of the response.
///
/// # Errors
/// Fails if the status is neither 200 nor 201.
pub fn call(
    stream: &mut (impl Read + Write),
    address: SocketAddr,
    method: &str,
    path: &str,
    body: &str,
) -> io::Result<String> {
    let size = body.len();
    let head = format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n");
    write!(stream, "{head}Content-Type: application/json\r\nContent-Length: {size}\r\n\r\n{body}")?;
    stream.flush()?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    match head.split(' ').nth(1) {
        Some("200" | "201") => Ok(body.to_owned()),
        _ => Err(io::Error::other(format!("{method} {path}: {response}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_and_token_are_found_in_the_response() {
        let response = r#"{"message":"…","token":"T","data":{"id":"A-B","pattern":"echo"}}"#;
        assert_eq!(channel(response).unwrap(), ("A-B".into(), "T".into()));
        assert!(channel("{}").is_err());
    }
}
