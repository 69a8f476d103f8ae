//! What a hook calls: a receiver on loopback that says yes to the challenge and answers as a scenario wants.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::Value;

/// A message, or several, as a hook sends them.
#[derive(Clone, PartialEq, Debug)]
pub struct Call {
    /// The path that the hook's URL has.
    pub path: String,
    /// Its `webhook-id`; empty where a Pusher app's backend is called.
    pub id: String,
    /// What it is signed with in that case: the app's key, and the signature.
    pub signed: Option<(String, String)>,
    /// Its body, or null if that is not JSON.
    pub body: Value,
    /// The request line and headers, as received.
    pub head: String,
    /// The body as received, which is what a signature covers.
    pub raw_body: Vec<u8>,
}

/// A receiver that runs until its process ends.
#[derive(Clone)]
pub struct Receiver {
    /// Where it is, without a path.
    pub url: String,
    answer: Arc<dyn Fn(Call) -> Option<&'static str> + Send + Sync>,
    silent: Arc<Mutex<Vec<TcpStream>>>,
}

impl Receiver {
    /// Starts one. `answer` says with which status a call is answered, `204 No Content`; `None`: it never is, and its connection stays.
    pub fn start(answer: impl Fn(Call) -> Option<&'static str> + Send + Sync + 'static) -> Receiver {
        Receiver::start_on(TcpListener::bind(("127.0.0.1", 0)).unwrap(), answer)
    }

    /// Like [`Receiver::start`], on a listener that the caller has bound.
    pub fn start_on(
        listener: TcpListener,
        answer: impl Fn(Call) -> Option<&'static str> + Send + Sync + 'static,
    ) -> Receiver {
        let url = format!("http://{}", listener.local_addr().unwrap());
        let receiver = Receiver { url, answer: Arc::new(answer), silent: Arc::default() };
        let own = receiver.clone();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let own = own.clone();
                // Whoever calls may die at any time.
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
                let Some(status) = (self.answer)(call) else {
                    self.silent.lock().unwrap().push(reader.into_inner());
                    return None;
                };
                status
            }
        };
        let length = body.len();
        let answer = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}");
        reader.get_mut().write_all(answer.as_bytes()).ok()
    }
}
