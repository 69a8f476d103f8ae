//! A blocking WebSocket client. It uses tungstenite, so it shares no code with the server.

use std::io::{ErrorKind, Write};
use std::time::Instant;

use tungstenite::client::client_with_config;
use tungstenite::handshake::client::Response;
use tungstenite::http::Request;
use tungstenite::protocol::WebSocketConfig;
use tungstenite::{Error, Message, WebSocket};

use super::{PATIENCE, Stream, http::is_end};

/// What a client has received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Received {
    /// A text message.
    Text(String),
    /// A binary message.
    Binary(Vec<u8>),
    /// A close frame with its code (1005 if it had none) and reason, followed by the end of the connection.
    Closed(u16, String),
    /// The end of the connection without a close frame.
    Lost,
}

/// A WebSocket client.
pub struct Ws {
    /// The underlying WebSocket.
    pub socket: WebSocket<Stream>,
    /// The response to the handshake.
    pub response: Response,
}

impl Ws {
    /// Performs the handshake on a new connection.
    ///
    /// # Panics
    /// If the handshake fails.
    pub fn connect(stream: Stream, port: u16, path: &str, headers: &[(&str, &str)]) -> Ws {
        let scheme = if matches!(stream, Stream::Plain(_)) { "ws" } else { "wss" };
        let config = WebSocketConfig::default().max_message_size(None).max_frame_size(None);
        match client_with_config(request(scheme, port, path, headers), stream, Some(config)) {
            Ok((socket, response)) => Ws { socket, response },
            Err(error) => panic!("{path}: {error}"),
        }
    }

    /// Performs the handshake with a node that may refuse it or be killed.
    ///
    /// # Errors
    /// Returns the status of a response other than 101, or 0 for any other failure.
    pub fn try_connect(stream: Stream, port: u16, path: &str) -> Result<Ws, u16> {
        Ws::try_connect_as(stream, port, path, &[])
    }

    /// Like `try_connect`, with additional headers.
    ///
    /// # Errors
    /// Returns the status of a response other than 101, or 0 for any other failure.
    pub fn try_connect_as(stream: Stream, port: u16, path: &str, headers: &[(&str, &str)]) -> Result<Ws, u16> {
        match client_with_config(request("ws", port, path, headers), stream, None) {
            Ok((socket, response)) => Ok(Ws { socket, response }),
            Err(tungstenite::HandshakeError::Failure(Error::Http(response))) => Err(response.status().as_u16()),
            Err(_) => Err(0),
        }
    }

    /// The value of a header of the handshake response.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.response.headers().get(name).map(|value| value.to_str().unwrap())
    }

    /// The id that the server has assigned to this client.
    pub fn id(&self) -> String {
        self.header("WRS-Client-Id").expect("the 101 has the client's id").to_owned()
    }

    /// Sends a text message.
    #[track_caller]
    pub fn send(&mut self, text: &str) {
        self.socket.send(Message::text(text)).unwrap();
    }

    /// Sends a binary message.
    #[track_caller]
    pub fn send_binary(&mut self, bytes: &[u8]) {
        self.socket.send(Message::binary(bytes.to_vec())).unwrap();
    }

    /// Writes raw bytes to the connection, such as frames that tungstenite would refuse to send.
    pub fn write(&mut self, bytes: &[u8]) {
        self.socket.flush().unwrap();
        self.socket.get_mut().write_all(bytes).unwrap();
        self.socket.get_mut().flush().unwrap();
    }

    /// Waits for the next message or the end of the connection. Responds to pings, and ignores pongs.
    #[track_caller]
    pub fn recv(&mut self) -> Received {
        let start = Instant::now();
        loop {
            match self.socket.read() {
                Ok(Message::Text(text)) => return Received::Text(text.to_string()),
                Ok(Message::Binary(bytes)) => return Received::Binary(bytes.to_vec()),
                Ok(Message::Close(frame)) => {
                    let (code, reason) =
                        frame.map_or((1005, String::new()), |frame| (frame.code.into(), frame.reason.to_string()));
                    self.see_the_end();
                    return Received::Closed(code, reason);
                }
                // The server's pings keep the socket's own timeout from expiring.
                Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => {
                    assert!(start.elapsed() < PATIENCE, "only pings arrived within {PATIENCE:?}");
                }
                Err(Error::Io(error)) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    panic!("nothing arrived in time")
                }
                Err(Error::Io(error)) if is_end(&error) => return Received::Lost,
                Err(Error::ConnectionClosed | Error::AlreadyClosed | Error::Protocol(_)) => return Received::Lost,
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Waits for the server to close the socket after the closing handshake.
    #[track_caller]
    fn see_the_end(&mut self) {
        loop {
            match self.socket.read() {
                Ok(_) => {}
                Err(Error::Io(error)) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    panic!("the socket stayed open after the close frame")
                }
                Err(_) => return,
            }
        }
    }

    /// Receives a message, which must be text.
    #[track_caller]
    pub fn text(&mut self) -> String {
        match self.recv() {
            Received::Text(text) => text,
            other => panic!("{other:?} is not a text message"),
        }
    }

    /// Receives a message, which must be binary.
    #[track_caller]
    pub fn binary(&mut self) -> Vec<u8> {
        match self.recv() {
            Received::Binary(bytes) => bytes,
            other => panic!("{other:?} is not a binary message"),
        }
    }

    /// Receives a text message, and parses it as JSON.
    #[track_caller]
    pub fn json(&mut self) -> serde_json::Value {
        serde_json::from_str(&self.text()).unwrap()
    }

    /// Receives a close frame, which must come next, and returns its code.
    #[track_caller]
    pub fn closed(&mut self) -> u16 {
        match self.recv() {
            Received::Closed(code, _) => code,
            other => panic!("{other:?} is not a close frame"),
        }
    }

    /// Sends a close frame, and returns the code of the server's close frame. Discards any messages before it.
    #[track_caller]
    pub fn leave(mut self, code: u16) -> u16 {
        let frame = tungstenite::protocol::CloseFrame { code: code.into(), reason: "".into() };
        self.socket.close(Some(frame)).unwrap();
        loop {
            match self.recv() {
                Received::Text(_) | Received::Binary(_) => {}
                Received::Closed(code, _) => return code,
                Received::Lost => panic!("no response to the close frame"),
            }
        }
    }
}

/// Builds a handshake request with additional headers.
fn request(scheme: &str, port: u16, path: &str, headers: &[(&str, &str)]) -> Request<()> {
    let mut request = Request::builder()
        .uri(format!("{scheme}://localhost:{port}{path}"))
        .header("Host", format!("localhost:{port}"))
        .header("Connection", "Upgrade")
        .header("Upgrade", "websocket")
        .header("Sec-WebSocket-Version", "13")
        .header("Sec-WebSocket-Key", tungstenite::handshake::client::generate_key());
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    request.body(()).unwrap()
}
