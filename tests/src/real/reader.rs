//! Clients for streaming responses: Server-Sent Events, parsed as in §9.2.6 of the HTML standard, and newline-delimited
//! JSON.

use std::time::Instant;

use serde_json::Value;

use super::{Http, PATIENCE, Response};

/// An event, as an `EventSource` would dispatch it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// The `event` field, or `message` if there is none.
    pub kind: String,
    /// The last `id` in the stream so far.
    pub id: String,
    /// The `data` lines, joined with newlines.
    pub data: String,
}

impl Event {
    /// The event's data as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.data).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// An event stream.
pub struct Events {
    http: Http,
    /// The head of the response.
    pub head: Response,
    /// The reconnection delay that the server has set, in milliseconds.
    pub retry: Option<u64>,
    /// The number of comment lines so far.
    pub comments: usize,
    last_id: String,
}

impl Events {
    /// Reads the head of the response to a request that has already been sent.
    ///
    /// # Panics
    /// If the response is not an event stream.
    #[track_caller]
    pub fn open(mut http: Http) -> Events {
        let head = http.read_head();
        assert_eq!(head.status, 200, "{:?} {:?}", head.headers, String::from_utf8_lossy(&http.rest()));
        assert_eq!(head.header("Content-Type"), Some("text/event-stream; charset=utf-8"));
        Events { http, head, retry: None, comments: 0, last_id: String::new() }
    }

    /// Reads the next event. Returns `None` at the end of the stream.
    #[track_caller]
    pub fn try_next(&mut self) -> Option<Event> {
        let (mut kind, mut data) = (String::new(), None::<String>);
        let start = Instant::now();
        loop {
            let line = self.http.read_line()?;
            assert!(!line.contains('\r'), "a carriage return ends a line: {line:?}");
            if line.is_empty() {
                let Some(data) = data.take() else {
                    kind.clear();
                    continue;
                };
                let kind = if kind.is_empty() { "message".to_owned() } else { kind };
                return Some(Event { kind, id: self.last_id.clone(), data });
            }
            let (field, value) = line.split_once(':').unwrap_or((&line, ""));
            let value = value.strip_prefix(' ').unwrap_or(value);
            match field {
                // The server's comments keep the socket's own timeout from expiring.
                "" => {
                    assert!(start.elapsed() < PATIENCE, "only comments arrived within {PATIENCE:?}");
                    self.comments += 1;
                }
                "event" => kind = value.to_owned(),
                "id" if !value.contains('\0') => self.last_id = value.to_owned(),
                "retry" => self.retry = Some(value.parse().unwrap()),
                "data" => match &mut data {
                    None => data = Some(value.to_owned()),
                    Some(data) => {
                        data.push('\n');
                        data.push_str(value);
                    }
                },
                other => panic!("{other:?} is not a field of an event"),
            }
        }
    }

    /// Reads the next event. Panics if the stream ends.
    #[track_caller]
    pub fn event(&mut self) -> Event {
        self.try_next().expect("the stream is still open")
    }

    /// Reads the next event, which must be a `message`, and returns its data.
    #[track_caller]
    pub fn text(&mut self) -> String {
        let event = self.event();
        assert_eq!(event.kind, "message", "{event:?}");
        event.data
    }
}

/// A stream of newline-delimited JSON objects.
pub struct Objects {
    http: Http,
    /// The head of the response.
    pub head: Response,
}

impl Objects {
    /// Reads the head of the response to a request that has already been sent.
    ///
    /// # Panics
    /// If the response is not newline-delimited JSON.
    #[track_caller]
    pub fn open(mut http: Http) -> Objects {
        let head = http.read_head();
        assert_eq!(head.status, 200, "{:?} {:?}", head.headers, String::from_utf8_lossy(&http.rest()));
        assert_eq!(head.header("Content-Type"), Some("application/x-ndjson; charset=utf-8"));
        Objects { http, head }
    }

    /// Reads the next object. Returns `None` at the end of the stream.
    #[track_caller]
    pub fn try_next(&mut self) -> Option<Value> {
        let line = self.http.read_line()?;
        Some(serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line:?}")))
    }

    /// Reads the next object. Panics if the stream ends.
    #[track_caller]
    pub fn object(&mut self) -> Value {
        self.try_next().expect("the stream is still open")
    }
}
