//! An outgoing HTTP request and its response, for webhooks and authorization. The core only builds the request. The *host*, the server that
//! performs the I/O, sends it.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::Url;
use super::address::is_public;
use crate::settings::{AddressBlock, VERSION};

/// The timeout of a request, from name resolution to the response. A host may restart it whenever the receiver has taken another
/// 32 KiB of the body.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How many bytes of a body restart [`CALL_TIMEOUT`].
pub const CALL_PROGRESS_BYTES: usize = 32 << 10;
/// The longest timeout of a request that delivers a task.
pub(super) const TASK_TIMEOUT_MS_MAX: u64 = 15 * 60_000;
/// The maximum number of bytes that are used from a response body.
pub const RESPONSE_BYTES_MAX: usize = 4 << 10;

/// The id of a request in flight, assigned by the shard that sends it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId(pub u64);

impl CallId {
    const CONFIGURED: u64 = 1 << 63;
    const AUTHORIZATION: u64 = 1 << 62;
    const TASK: u64 = 1 << 60;

    /// The id of a request that delivers a task.
    pub(crate) fn for_task(number: u64) -> Self {
        CallId(number | CallId::TASK)
    }

    /// How long a host should wait for the response. A shard cancels the request earlier if a task's webhook has a shorter timeout.
    pub fn timeout(self) -> Duration {
        if self.is_task() { Duration::from_millis(TASK_TIMEOUT_MS_MAX) } else { CALL_TIMEOUT }
    }

    /// Whether the request delivers a task. A host must never send it twice, because the queue counts the attempts.
    pub fn is_task(self) -> bool {
        self.0 & CallId::TASK != 0
    }

    /// The id of a request to a URL from the node's settings.
    pub(crate) fn configured(number: u64) -> Self {
        CallId(number | CallId::CONFIGURED)
    }

    /// Whether the request goes to a URL from the node's settings. A host should check its address with
    /// [`Callable::check_configured`].
    pub fn is_configured(self) -> bool {
        self.0 & CallId::CONFIGURED != 0
    }

    /// The id of a request for a user's rights.
    pub(crate) fn authorization(number: u64) -> Self {
        CallId::configured(number | CallId::AUTHORIZATION)
    }

    /// Whether the request asks for a user's rights. Clients wait for the response, so a host should not use a proxy or share a connection
    /// with webhooks. It must read one byte more than [`AUTHORIZE_BYTES_MAX`](crate::access::AUTHORIZE_BYTES_MAX) of the response.
    pub fn is_authorization(self) -> bool {
        self.0 & CallId::AUTHORIZATION != 0
    }

    pub(crate) fn number(self) -> u64 {
        self.0 & !(CallId::CONFIGURED | CallId::AUTHORIZATION)
    }
}

/// An encoded outgoing request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UrlRequest {
    /// Whether to use TLS. The receiver's certificate must be valid for `host`.
    pub is_tls: bool,
    /// A host name or an IP address. Every address that a name resolves to is checked with [`Callable`], and one of those is called.
    pub host: String,
    /// The port.
    pub port: u16,
    /// The head, then the body.
    pub bytes: [Bytes; 2],
    /// Whether to return the response body, up to [`RESPONSE_BYTES_MAX`].
    pub wants_body: bool,
}

/// A receiver's response.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct UrlResponse {
    /// The status.
    pub status: u16,
    /// The unparsed `Retry-After` header.
    pub retry_after: Option<String>,
    /// The body, if it was requested. Otherwise [`UrlResponse::DEAD`] if the response has that header.
    pub body: Vec<u8>,
}

impl UrlResponse {
    /// The header with which an endpoint makes a task a dead letter.
    pub const DEAD: &'static [u8] = b"WRS-Dead: true";
}

impl UrlRequest {
    /// Creates a POST request with a JSON body. `fields` are the signature headers.
    pub fn post(url: &Url, fields: &[(&str, String)], body: BytesMut) -> Self {
        let mut head = head("POST", &url.target(), url);
        for (name, value) in fields {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str(&format!("Content-Type: application/json\r\nContent-Length: {}\r\n\r\n", body.len()));
        UrlRequest::new(url, [head.into(), body.freeze()], false)
    }

    /// Creates the request that verifies an endpoint. The endpoint agrees to receive requests by responding with `challenge`.
    pub fn challenge(url: &Url, challenge: &str) -> Self {
        let head = head("GET", &url.target_with("challenge", challenge), url) + "\r\n";
        UrlRequest::new(url, [head.into(), Bytes::new()], true)
    }

    /// Creates a GET request that downloads a document.
    pub fn get(url: &Url) -> Self {
        UrlRequest::new(url, [(head("GET", &url.target(), url) + "\r\n").into(), Bytes::new()], true)
    }

    /// The longest time for which a host may wait for the response, if the receiver takes the body as slowly as it may.
    pub(crate) fn duration_max(&self) -> Duration {
        let [_, body] = &self.bytes;
        CALL_TIMEOUT.saturating_mul(u32::try_from(1 + body.len() / CALL_PROGRESS_BYTES).unwrap_or(u32::MAX))
    }

    fn new(url: &Url, bytes: [Bytes; 2], wants_body: bool) -> Self {
        UrlRequest { is_tls: url.is_tls, host: url.host.clone(), port: url.port, bytes, wants_body }
    }

    /// Adds a header, or replaces the one with the same name. Neither argument may contain a line break.
    pub(crate) fn set_header(&mut self, name: &str, value: &str) {
        let [head, _] = &mut self.bytes;
        let text = String::from_utf8_lossy(head);
        let is_replaced = |line: &str| line.split_once(':').is_some_and(|(old, _)| old.eq_ignore_ascii_case(name));
        let kept = text.split_inclusive("\r\n").filter(|line| *line != "\r\n" && !is_replaced(line));
        *head = kept.chain([name, ": ", value, "\r\n\r\n"]).collect::<String>().into();
    }

    /// Returns its memory usage in bytes.
    pub fn weight(&self) -> usize {
        size_of::<Self>() + self.bytes.iter().map(Bytes::len).sum::<usize>()
    }
}

fn head(method: &str, target: &str, url: &Url) -> String {
    format!("{method} {target} HTTP/1.1\r\nHost: {}\r\nUser-Agent: wrs/{VERSION}\r\nAccept: */*\r\n", url.authority())
}

/// Which addresses may be called on this node.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Callable {
    /// The addresses from `WRS_HOOKS_ALLOW`, which may be called even though they are not public.
    pub allowed: Vec<AddressBlock>,
    /// The ports that this node listens on. They are never called on the node's own machine.
    pub own_ports: Vec<u16>,
}

impl Callable {
    /// Checks whether an address may be called. `is_here` is true if the address belongs to this machine.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn check(&self, to: SocketAddr, is_here: bool) -> Result<(), String> {
        self.check_configured(to, is_here)?;
        let address = to.ip();
        if self.allowed.iter().any(|block| block.contains(address)) {
            return Ok(());
        }
        if !is_public(address) {
            return Err("the address is not public; add it to WRS_HOOKS_ALLOW to permit it".to_owned());
        }
        // A connection to the machine's own public address bypasses the firewall in front of it.
        if is_here {
            return Err("the address belongs to the relay's machine; add it to WRS_HOOKS_ALLOW to permit it".to_owned());
        }
        Ok(())
    }

    /// Like [`Callable::check`], for a URL from the node's settings. It may have any address except the node's own ports.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn check_configured(&self, to: SocketAddr, is_here: bool) -> Result<(), String> {
        let is_here = is_here || to.ip().to_canonical().is_loopback() || to.ip().is_unspecified();
        match is_here && self.own_ports.contains(&to.port()) {
            true => Err("the URL points to this relay itself".to_owned()),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_plain_http() {
        let url = Url::parse("http://a.example:81/b?c").unwrap();
        let fields = [("webhook-id", "msg_1".to_owned())];
        let request = UrlRequest::post(&url, &fields, BytesMut::from(&b"{}"[..]));
        let [head, body] = &request.bytes;
        let wanted = format!(
            "POST /b?c HTTP/1.1\r\nHost: a.example:81\r\nUser-Agent: wrs/{VERSION}\r\nAccept: */*\r\n\
             webhook-id: msg_1\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n"
        );
        assert_eq!((std::str::from_utf8(head), &body[..]), (Ok(&wanted[..]), &b"{}"[..]));
        let [head, _] = UrlRequest::challenge(&url, "word").bytes;
        assert!(head.starts_with(b"GET /b?c&challenge=word HTTP/1.1\r\n") && head.ends_with(b"\r\n\r\n"));
    }

    #[test]
    fn an_operator_can_allow_addresses_but_not_the_relays_own_ports() {
        let block = |text| AddressBlock::parse(text).unwrap();
        let own_ports = vec![8080, 4000];
        let callable = Callable { allowed: vec![block("127.0.0.0/8"), block("10.1.0.0/16")], own_ports };
        for (to, is_here, allowed) in [
            ("8.8.8.8:443", false, true),
            ("127.0.0.1:9000", false, true),
            ("10.1.2.3:8080", false, true),
            ("[::ffff:10.1.2.3]:80", false, true),
            ("10.2.2.3:80", false, false),
            ("[::1]:80", false, false),
            ("127.0.0.1:8080", false, false),
            ("127.9.9.9:4000", false, false),
            ("[::ffff:127.0.0.1]:8080", false, false),
            ("0.0.0.0:8080", false, false),
            ("10.1.2.3:8080", true, false),
            ("8.8.8.8:8080", true, false),
        ] {
            assert_eq!(callable.check(to.parse().unwrap(), is_here).is_ok(), allowed, "{to}");
        }
    }

    #[test]
    fn the_machines_own_public_address_and_the_cloud_platform_must_be_allowed_explicitly() {
        for (to, is_here) in [("8.8.8.8:6379", true), ("[2a00:1450::1]:443", true), ("168.63.129.16:80", false)] {
            let to: SocketAddr = to.parse().unwrap();
            let mut callable = Callable { allowed: Vec::new(), own_ports: vec![8080] };
            assert!(callable.check(to, is_here).is_err_and(|why| why.contains("WRS_HOOKS_ALLOW")), "{to}");
            callable.allowed.extend(AddressBlock::parse(&to.ip().to_string()));
            assert_eq!(callable.check(to, is_here), Ok(()), "{to}");
        }
    }
}
