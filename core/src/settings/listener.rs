//! The setting `WRS_LISTEN`: additional TCP ports, each described by a URL.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::AddressBlock;
use super::value::{self, Parsed};
use crate::base::cursor::{Since, TIME, parse_rfc_3339};
use crate::base::error_list::ErrorList;
use crate::base::id::ChannelId;
use crate::base::name::ChannelRef;
use crate::base::text::{is_same_name, shorten};

const EXAMPLE: &str = "lines://127.0.0.1:9001/CHANNEL?may=send";

/// The value of the parameter `may`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct ListenerPermissions {
    pub(crate) receive: bool,
    pub(crate) send: bool,
}

/// The value of the parameter `since`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StartPosition {
    Since(Since),
    /// A time since the Unix epoch, whose age differs for each connection.
    Time(Duration),
}

impl StartPosition {
    fn parse(given: &str) -> Parsed<Self> {
        let time = || parse_rfc_3339(&percent_encoding::percent_decode_str(given).decode_utf8_lossy());
        let position = Since::read(given).map(StartPosition::Since);
        position
            .or_else(|allowed| time().map(StartPosition::Time).ok_or_else(|| format!("must be {allowed}, or {TIME}")))
    }

    /// `now` is the time since the Unix epoch.
    pub(crate) fn at(self, now: Duration) -> Since {
        match self {
            StartPosition::Since(since) => since,
            StartPosition::Time(time) => {
                Since::Age(now.saturating_sub(time).as_millis().try_into().unwrap_or(u64::MAX))
            }
        }
    }
}

/// The type of the axon sockets that connect to a port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum AxonSocket {
    Pub,
    Sub,
    Push,
    Pull,
    Req,
    Rep,
}

/// What the clients of a port speak.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Protocol {
    Lines,
    /// The operations of `/connect`, one per line.
    Json,
    Axon(AxonSocket),
}

const SCHEMES: [(&str, Protocol); 8] = [
    ("lines", Protocol::Lines),
    ("json", Protocol::Json),
    ("axon-pub", Protocol::Axon(AxonSocket::Pub)),
    ("axon-sub", Protocol::Axon(AxonSocket::Sub)),
    ("axon-push", Protocol::Axon(AxonSocket::Push)),
    ("axon-pull", Protocol::Axon(AxonSocket::Pull)),
    ("axon-req", Protocol::Axon(AxonSocket::Req)),
    ("axon-rep", Protocol::Axon(AxonSocket::Rep)),
];

impl Protocol {
    pub(crate) fn scheme(self) -> &'static str {
        SCHEMES.iter().find(|(_, protocol)| *protocol == self).map_or("", |(scheme, _)| scheme)
    }

    fn parameters(self) -> &'static [&'static str] {
        match self {
            Protocol::Lines => &["may", "echo", "pull", "since", "from", "tls"],
            Protocol::Axon(AxonSocket::Sub) => &["since", "from", "tls"],
            Protocol::Json | Protocol::Axon(_) => &["from", "tls"],
        }
    }

    /// The permissions that do not come from the parameter `may`. A client that may only send still gets its replies.
    fn permissions(self) -> ListenerPermissions {
        use AxonSocket::{Pub, Pull, Push, Rep, Req, Sub};
        match self {
            Protocol::Lines | Protocol::Json => ListenerPermissions::default(),
            Protocol::Axon(Pub | Push | Req) => ListenerPermissions { receive: false, send: true },
            Protocol::Axon(Sub | Pull) => ListenerPermissions { receive: true, send: false },
            Protocol::Axon(Rep) => ListenerPermissions { receive: true, send: true },
        }
    }
}

/// A TCP port for clients that do not speak HTTP.
///
/// A host binds [`Listener::address`] and reports each connection with [`Machine::accepted`](crate::host::Machine::accepted).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listener {
    address: SocketAddr,
    is_tls: bool,
    /// The addresses that may connect. Empty allows all.
    from: Vec<AddressBlock>,
    pub(crate) protocol: Protocol,
    /// The channel of all its clients. `None` if they choose their channels and authenticate.
    pub(crate) channel: Option<ChannelRef>,
    pub(crate) permissions: ListenerPermissions,
    pub(crate) echo: bool,
    pub(crate) pull: bool,
    pub(crate) since: StartPosition,
}

impl Listener {
    /// The maximum number of listeners of a node.
    pub const COUNT_MAX: usize = 64;

    /// The address to bind. Port 0 means any free port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether connections use TLS, with the certificate of the API.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// Whether a client at this address may connect.
    pub(crate) fn allows(&self, peer: IpAddr) -> bool {
        self.from.is_empty() || self.from.iter().any(|block| block.contains(peer))
    }

    fn parse(url: &str, id_length: usize) -> Parsed<Self> {
        let (scheme, rest) = url.split_once("://").ok_or_else(|| format!("expected a URL such as {EXAMPLE}"))?;
        let Some((_, protocol)) = SCHEMES.into_iter().find(|(known, _)| scheme.eq_ignore_ascii_case(known)) else {
            let known = SCHEMES.map(|(known, _)| known).join(", ");
            return Err(format!("{}:// is not supported; the protocols are {known}", shorten(scheme)));
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (address, channel) = rest.split_once('/').unwrap_or((rest, ""));
        let address = address.parse().map_err(|_| "expected an IP address and a port, such as 127.0.0.1:9001")?;
        let channel = match protocol {
            Protocol::Json if channel.is_empty() => None,
            Protocol::Json => return Err("json:// takes no path, because its clients choose their channels".to_owned()),
            Protocol::Lines | Protocol::Axon(_) => Some(ChannelRef::parse(channel, id_length).map_err(|_| {
                format!(
                    "the path must be a channel id or name, such as /{} or /room:42",
                    ChannelId::from_bits(u128::MAX / 7, id_length).display(id_length)
                )
            })?),
        };
        let mut listener = Listener {
            address,
            is_tls: false,
            from: Vec::new(),
            protocol,
            channel,
            permissions: protocol.permissions(),
            echo: false,
            pull: true,
            since: StartPosition::Since(Since::Now),
        };
        let mut seen: Vec<&str> = Vec::new();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, text) = parameter.split_once('=').unwrap_or((parameter, ""));
            if seen.iter().any(|earlier| is_same_name(earlier, name)) {
                return Err(format!("{name} is given twice"));
            }
            listener.set(name, text).map_err(|allowed| format!("{} {allowed}", shorten(name)))?;
            seen.push(name);
        }
        if protocol == Protocol::Lines && listener.permissions == ListenerPermissions::default() {
            return Err("may is required: add may=send, may=receive or may=send,receive".to_owned());
        }
        if listener.since != StartPosition::Since(Since::Now) && !listener.permissions.receive {
            return Err("since requires may=receive".to_owned());
        }
        if listener.channel.is_some() && listener.from.is_empty() && !listener.address.ip().to_canonical().is_loopback()
        {
            return Err("its clients need no token, so an address other than loopback requires a list of allowed \
                        clients, such as from=10.0.0.0/8"
                .to_owned());
        }
        Ok(listener)
    }

    fn set(&mut self, name: &str, text: &str) -> Parsed<()> {
        // As in the API's URLs, a name without a value means true.
        let switch = || if text.is_empty() { Ok(true) } else { value::boolean(text) };
        let (name, known) = (name.to_ascii_lowercase(), self.protocol.parameters());
        match known.iter().find(|known| **known == name).copied().unwrap_or_default() {
            "may" => self.permissions = parse_permissions(text).ok_or("must be send, receive or send,receive")?,
            "echo" => self.echo = switch()?,
            "pull" => self.pull = switch()?,
            "tls" => self.is_tls = switch()?,
            "since" => self.since = StartPosition::parse(text)?,
            "from" => self.from = value::cidr_list(text)?,
            _ => return Err(format!("is not a parameter; use {}", known.join(", ").replace(", tls", " or tls"))),
        }
        Ok(())
    }
}

fn parse_permissions(text: &str) -> Option<ListenerPermissions> {
    text.split(',').try_fold(ListenerPermissions::default(), |permissions, word| match word {
        _ if is_same_name(word, "send") => Some(ListenerPermissions { send: true, ..permissions }),
        _ if is_same_name(word, "receive") => Some(ListenerPermissions { receive: true, ..permissions }),
        _ => None,
    })
}

/// Parses the value of `WRS_LISTEN`.
pub(super) fn parse_list(text: &str, id_length: usize) -> Parsed<Vec<Listener>> {
    let urls = split_urls(text);
    if urls.len() > Listener::COUNT_MAX {
        return Err(format!("must have at most {} URLs", Listener::COUNT_MAX));
    }
    let parse =
        |(url, number): (&String, usize)| Listener::parse(url, id_length).map_err(|why| format!("URL {number}: {why}"));
    ErrorList::collect(urls.iter().zip(1..).map(parse))
}

/// Splits at whitespace, and at commas that a scheme follows. Other commas separate the values of a parameter.
fn split_urls(text: &str) -> Vec<String> {
    let mut urls: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        for (position, part) in word.split(',').filter(|part| !part.is_empty()).enumerate() {
            match urls.last_mut().filter(|_| position > 0 && !part.contains("://")) {
                Some(url) => url.extend([",", part]),
                None => urls.push(part.to_owned()),
            }
        }
    }
    urls
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::HostFacts;

    const BOTH: ListenerPermissions = ListenerPermissions { receive: true, send: true };

    fn parse_with(urls: &str, more: &[(&str, &str)]) -> Result<Vec<Listener>, String> {
        let env = [("WRS_LISTEN", urls)].into_iter().chain(more.iter().copied());
        let env = env.map(|(name, value)| (name.into(), value.into()));
        let parsed = crate::settings::parse([], env, &HostFacts::default()).map_err(|error| error.to_string())?;
        Ok(parsed.config.listeners)
    }

    fn parse(urls: &str) -> Result<Vec<Listener>, String> {
        parse_with(urls, &[])
    }

    #[test]
    fn only_may_is_required() {
        let expected = Listener {
            address: ([127, 0, 0, 1], 9001).into(),
            is_tls: false,
            from: Vec::new(),
            protocol: Protocol::Lines,
            channel: Some(ChannelRef::Id(ChannelId::from_bits(0xD679_05F5, 4))),
            permissions: ListenerPermissions { receive: false, send: true },
            echo: false,
            pull: true,
            since: StartPosition::Since(Since::Now),
        };
        assert_eq!(parse("lines://127.0.0.1:9001/D679-05F5?may=send"), Ok(vec![expected]));
    }

    #[test]
    fn every_parameter_is_read() {
        let url = "LINES://[::]:0/ab-cd?may=receive,send&echo&pull=no&since=-5&from=10.0.0.0/8,::1&tls=true";
        let tls = [("WRS_SSL", "true"), ("WRS_SSL_CERT_PATH", "c"), ("WRS_SSL_KEY_PATH", "k"), ("WRS_ID_LENGTH", "2")];
        let listener = parse_with(url, &tls).unwrap().remove(0);
        assert_eq!(
            (&*listener.channel.as_ref().unwrap().label(2), listener.permissions, listener.since.at(Duration::ZERO)),
            ("AB-CD", BOTH, Since::Last(5))
        );
        assert!(listener.echo && !listener.pull && listener.is_tls());
        let allowed = ["10.1.2.3", "::ffff:10.1.2.3", "::1", "11.0.0.1", "127.0.0.1"];
        assert_eq!(allowed.map(|peer| listener.allows(peer.parse().unwrap())), [true, true, true, false, false]);
    }

    #[test]
    fn urls_are_separated_by_whitespace_or_commas() {
        for separator in [" ", ",", ", ", "\n", " , "] {
            let urls = [1, 2].map(|port| format!("lines://127.0.0.1:{port}/D679-05F5?may=send,receive"));
            let listeners = parse(&urls.join(separator)).unwrap();
            let found: Vec<_> =
                listeners.iter().map(|listener| (listener.address().port(), listener.permissions)).collect();
            assert_eq!(found, [(1, BOTH), (2, BOTH)], "{separator:?}");
        }
        let many = |count| parse(&"lines://127.0.0.1:0/D679-05F5?may=send ".repeat(count));
        assert_eq!(many(64).unwrap().len(), 64);
        assert!(many(65).unwrap_err().contains("at most 64"));
    }

    #[test]
    fn a_bad_url_is_refused_with_the_reason() {
        let good = "lines://127.0.0.1:9001/D679-05F5?may=send";
        for (urls, reason) in [
            ("mqtt://0.0.0.0:9000", "mqtt:// is not supported"),
            ("9001", "expected a URL"),
            ("lines://localhost:9001/D679-05F5?may=send", "an IP address and a port"),
            ("lines://127.0.0.1/D679-05F5?may=send", "an IP address and a port"),
            ("lines://127.0.0.1:9001?may=send", "must be a channel id"),
            ("lines://127.0.0.1:9001/sensors:?may=send", "must be a channel id"),
            ("lines://127.0.0.1:9001/D679-05F5", "may is required"),
            ("lines://127.0.0.1:9001/D679-05F5?may=", "may must be"),
            ("lines://127.0.0.1:9001/D679-05F5?may=send,all", "may must be"),
            ("lines://0.0.0.0:9001/D679-05F5?may=send", "from=10.0.0.0/8"),
            ("lines://[::]:9001/D679-05F5?may=send&from=", "from=10.0.0.0/8"),
            ("lines://127.0.0.1:8080/D679-05F5?may=send", "used by WRS_API_PORT"),
            ("lines://127.0.0.1:4000/D679-05F5?may=send", "used by WRS_NODE_PORT"),
            (&format!("{good} {good}"), "used by another listener"),
            (&format!("{good} lines://"), "URL 2"),
            (&format!("{good}&May=receive"), "May is given twice"),
            (&format!("{good}&form=10.0.0.0/8"), "form is not a parameter"),
            (&format!("{good}&from=10.0.0.0/33"), "from must be"),
            (&format!("{good}&echo=maybe"), "echo must be true or false"),
            (&format!("{good}&since=soon"), "since must be"),
            (&format!("{good}&since=1798000000"), "with a unit"),
            (&format!("{good}&since=1798000000000"), "or a time such as"),
            (&format!("{good}&since=all"), "since requires may=receive"),
            (&format!("{good}&tls=true"), "requires WRS_SSL=true"),
        ] {
            let error = parse(urls).unwrap_err();
            assert!(error.contains("WRS_LISTEN") && error.contains(reason), "{urls}: {error}");
        }
    }
}
