//! Readers of endless answers: Server-Sent Events, read by the rules of the HTML standard (§9.2.6), and JSON objects one a line.

use std::time::Instant;

use serde_json::Value;

use super::{Http, PATIENCE, Response};

/// One event, as an `EventSource` hands it out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// `event`, or `message` where none is given.
    pub kind: String,
    /// The last `id` so far.
    pub id: String,
    /// The lines of `data`.
    pub data: String,
}

impl Event {
    /// Its data as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.data).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// An event stream.
pub struct Events {
    http: Http,
    /// The head of the answer.
    pub head: Response,
    /// After how many milliseconds a browser would connect again.
    pub retry: Option<u64>,
    /// How many comments there were.
    pub comments: usize,
    last_id: String,
}

impl Events {
    /// Reads the answer to a request that has been sent.
    ///
    /// # Panics
    /// If it is no event stream.
    #[track_caller]
    pub fn open(mut http: Http) -> Events {
        let head = http.read_head();
        assert_eq!(head.status, 200, "{:?} {:?}", head.headers, String::from_utf8_lossy(&http.rest()));
        assert_eq!(head.header("Content-Type"), Some("text/event-stream; charset=utf-8"));
        Events { http, head, retry: None, comments: 0, last_id: String::new() }
    }

    /// The next event; `None` at the end of the stream.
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
                other => panic!("{other:?} is no field of an event"),
            }
        }
    }

    /// The next event, which has to come.
    #[track_caller]
    pub fn event(&mut self) -> Event {
        self.try_next().expect("the stream goes on")
    }

    /// The data of the next event, which has to be a plain message.
    #[track_caller]
    pub fn text(&mut self) -> String {
        let event = self.event();
        assert_eq!(event.kind, "message", "{event:?}");
        event.data
    }
}

/// JSON objects, one a line.
pub struct Objects {
    http: Http,
    /// The head of the answer.
    pub head: Response,
}

impl Objects {
    /// Reads the answer to a request that has been sent.
    ///
    /// # Panics
    /// If it is no stream of lines.
    #[track_caller]
    pub fn open(mut http: Http) -> Objects {
        let head = http.read_head();
        assert_eq!(head.status, 200, "{:?} {:?}", head.headers, String::from_utf8_lossy(&http.rest()));
        assert_eq!(head.header("Content-Type"), Some("application/x-ndjson; charset=utf-8"));
        Objects { http, head }
    }

    /// The next object; `None` at the end of the stream.
    #[track_caller]
    pub fn try_next(&mut self) -> Option<Value> {
        let line = self.http.read_line()?;
        Some(serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line:?}")))
    }

    /// The next object, which has to come.
    #[track_caller]
    pub fn object(&mut self) -> Value {
        self.try_next().expect("the stream goes on")
    }
}
