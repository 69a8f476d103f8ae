//! A webhook endpoint on the loopback interface. It accepts the verification challenge, and lets the test choose each
//! response.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::Value;

/// A webhook request, with one or more messages.
#[derive(Clone, PartialEq, Debug)]
pub struct Call {
    /// The path of the request.
    pub path: String,
    /// The `webhook-id` header, which is empty for a Pusher webhook.
    pub id: String,
    /// The app key and signature of a Pusher webhook.
    pub signed: Option<(String, String)>,
    /// The body, or null if it is not JSON.
    pub body: Value,
    /// The request line and headers, as received.
    pub head: String,
    /// The body as received, which is what a signature covers.
    pub raw_body: Vec<u8>,
}

/// A running endpoint, which lives until the test process ends.
#[derive(Clone)]
pub struct Receiver {
    /// The endpoint's URL, without a path.
    pub url: String,
    respond: Arc<dyn Fn(Call) -> Option<&'static str> + Send + Sync>,
    silent: Arc<Mutex<Vec<TcpStream>>>,
}

impl Receiver {
    /// Starts an endpoint. `respond` returns the status for each request, such as `204 No Content`, or `None` to keep
    /// the connection open without responding.
    pub fn start(respond: impl Fn(Call) -> Option<&'static str> + Send + Sync + 'static) -> Receiver {
        Receiver::start_on(TcpListener::bind(("127.0.0.1", 0)).unwrap(), respond)
    }

    /// Like [`Receiver::start`], on a listener that the caller has bound.
    pub fn start_on(
        listener: TcpListener,
        respond: impl Fn(Call) -> Option<&'static str> + Send + Sync + 'static,
    ) -> Receiver {
        let url = format!("http://{}", listener.local_addr().unwrap());
        let receiver = Receiver { url, respond: Arc::new(respond), silent: Arc::default() };
        let own = receiver.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let own = own.clone();
                // Errors are ignored, because the calling node may be killed at any time.
                thread::spawn(move || own.serve(stream.unwrap()));
            }
        });
        receiver
    }

    fn serve(&self, stream: TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            (reader.read_line(&mut head).ok()? > 0).then_some(())?;
        }
        let mut body = String::new();
        let status = match head.split_once("challenge=") {
            Some((_, rest)) => {
                rest.split(' ').next()?.clone_into(&mut body);
                "200 OK"
            }
            None => {
                let field = |name: &str| head.split("\r\n").find_map(|line| line.strip_prefix(name)).map(str::to_owned);
                let mut raw_body = vec![0; field("Content-Length: ")?.parse().unwrap()];
                reader.read_exact(&mut raw_body).ok()?;
                let (path, id) = (head.split(' ').nth(1)?.to_owned(), field("webhook-id: ").unwrap_or_default());
                let signed = field("X-Pusher-Key: ").zip(field("X-Pusher-Signature: "));
                let body = serde_json::from_slice(&raw_body).unwrap_or_default();
                let call = Call { path, id, signed, body, head: head.clone(), raw_body };
                let Some(status) = (self.respond)(call) else {
                    self.silent.lock().unwrap().push(reader.into_inner());
                    return None;
                };
                status
            }
        };
        let length = body.len();
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}");
        reader.get_mut().write_all(response.as_bytes()).ok()
    }
}
