//! What clients, the backend and operators do. Texts refer to cursors and ids by their [aliases](super::aliases).

use std::fmt;

use serde_json::{Value, json};

use crate::kit::client::upgrade;
use crate::kit::jwt;
use crate::kit::node::START;
use crate::sim::shared::connection::{API_TOKEN, SECRET};

pub(crate) const RELAYS: usize = 3;
/// The one user whose `info` changes with each token. They have one connection at a time, because two that end together may or may
/// not show the older `info` in between.
pub(crate) const CHANGING_USER: &str = "bob";
/// Longer texts are cut in the trace.
const TRACED_CHARACTERS: usize = 200;

/// Actions that follow each other without a pause. Each starts as soon as the previous request has its response.
pub(crate) type Step = Vec<Action>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Anonymous,
    Operator,
    /// The times of the JWT are in seconds since the start of the run.
    User {
        name: &'static str,
        issued: u64,
        expires: u64,
    },
}

impl Caller {
    /// A user whose token lasts for the whole run.
    pub(crate) fn user(name: &'static str) -> Self {
        Caller::User { name, issued: 0, expires: 86_400 }
    }

    pub(crate) fn token(self) -> Option<String> {
        match self {
            Caller::Anonymous => None,
            Caller::Operator => Some(API_TOKEN.to_owned()),
            Caller::User { name, issued, expires } => {
                let info = json!({"info": if name == CHANGING_USER { issued } else { 0 }});
                let claims = json!({"sub": name, "iat": START + issued, "exp": START + expires, "wrs": info});
                Some(jwt::sign(SECRET, &claims))
            }
        }
    }
}

/// An HTTP request or a WebSocket handshake, on a connection of its own.
#[derive(Clone)]
pub(crate) struct Request {
    /// The number by which later actions and the observations refer to the connection.
    pub client: usize,
    pub relay: usize,
    pub caller: Caller,
    /// The method, the path and the query.
    pub target: String,
    headers: Vec<String>,
    body: String,
}

impl Request {
    pub(crate) fn new(caller: Caller, target: impl Into<String>) -> Self {
        Request { client: 0, relay: 0, caller, target: target.into(), headers: Vec::new(), body: String::new() }
    }

    pub(crate) fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push(format!("{name}: {value}"));
        self
    }

    pub(crate) fn body(self, body: impl ToString) -> Self {
        Request { body: body.to_string(), ..self }
    }

    pub(crate) fn on_relay(self, relay: usize) -> Self {
        Request { relay, ..self }
    }

    fn path(&self) -> &str {
        self.target.split([' ', '?']).nth(1).unwrap()
    }

    /// The channel in the path, or an empty text.
    pub(crate) fn channel(&self) -> &str {
        self.path().strip_prefix("/channels/").and_then(|rest| rest.split('/').next()).unwrap_or_default()
    }

    pub(crate) fn is_long_poll(&self) -> bool {
        self.target.contains("wait=")
    }

    /// `resolve` replaces the aliases in a text.
    pub(crate) fn encode(&self, resolve: impl Fn(&str) -> String) -> String {
        let mut headers: String = self.headers.iter().map(|header| resolve(header) + "\r\n").collect();
        if let Some(token) = self.caller.token() {
            headers += &format!("Authorization: Bearer {token}\r\n");
        }
        let target = resolve(&self.target);
        if self.path().ends_with("/connect") {
            return upgrade(target.trim_start_matches("GET "), &headers);
        }
        let body = resolve(&self.body);
        format!("{target} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n{headers}\r\n{body}", body.len())
    }
}

#[derive(Clone)]
pub(crate) enum Action {
    Request(Request),
    /// A client sends WebSocket messages in one write.
    Send {
        client: usize,
        texts: Vec<String>,
    },
    Disconnect {
        client: usize,
    },
    /// The backend changes what it responds when it is asked for rights.
    SetRights {
        user: &'static str,
        channel: &'static str,
        rights: &'static [&'static str],
    },
    /// A field of a namespace is edited, and every server reloads.
    Edit {
        namespace: &'static str,
        field: &'static str,
        value: Value,
    },
    /// A relay forgets a channel unless its own clients use it, as after the entry's timeout. The node does nothing.
    DropEntry {
        relay: usize,
        channel: &'static str,
    },
    /// A relay loses or regains the engine. Only an example does that.
    CutOff {
        relay: usize,
        is_cut_off: bool,
    },
    Wait {
        seconds: u64,
    },
}

fn shorten(text: &str) -> String {
    text.replace('\n', "\\n").chars().take(TRACED_CHARACTERS).collect()
}

impl fmt::Display for Caller {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Caller::Anonymous => write!(out, "anonymous"),
            Caller::Operator => write!(out, "operator"),
            Caller::User { name, issued, expires } => write!(out, "{name} with a token for {issued}..{expires} s"),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Action::Request(Request { client, relay, caller, target, headers, body }) => {
                let headers: String = headers.iter().map(|header| format!(" [{header}]")).collect();
                write!(out, "client {client} ({caller}, relay {relay}): {target}{headers} {}", shorten(body))
            }
            Action::Send { client, texts } => write!(out, "client {client} sends {}", shorten(&texts.join(" "))),
            Action::Disconnect { client } => write!(out, "client {client} disconnects"),
            Action::SetRights { user, channel, rights } => {
                write!(out, "the backend gives {user} {rights:?} on {channel}")
            }
            Action::Edit { namespace, field, value } => write!(out, "reload with {namespace}.{field} = {value}"),
            Action::DropEntry { relay, channel } => {
                write!(out, "relay {relay} drops its entries if it has {channel}, and all are unused")
            }
            Action::CutOff { relay, is_cut_off } => write!(out, "relay {relay} is cut off: {is_cut_off}"),
            Action::Wait { seconds } => write!(out, "{seconds} s pass"),
        }
    }
}
