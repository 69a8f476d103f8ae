//! The node that a command talks to: its address, TLS settings and API token.

use std::fmt;
use std::future::Future;
use std::io;
use std::net::TcpStream;
use std::time::Duration;

use futures_rustls::TlsConnector;
use rustls::pki_types::ServerName;
use smol::{Async, Timer};
use wrs_core::config::Config;
use wrs_core::unstable::text;

use crate::arguments::Arguments;
use crate::base_url::BaseUrl;
use crate::channel_argument::ChannelArgument;
use crate::failure::Failure;
use crate::file;
use crate::happy_eyeballs::first_connected;
use crate::limits::CONNECT_TIMEOUT;
use crate::stderr::remark;
use crate::stream::Stream;
use crate::trust::Trust;

/// Everything that is needed to connect to a node.
pub(crate) struct Node {
    base_url: BaseUrl,
    tls: Option<TlsConnector>,
    /// The API token, which is a valid HTTP header value.
    auth: Option<String>,
    /// Whether neither a URL nor a configuration file has selected this node.
    is_default: bool,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.base_url)
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Node {
    /// The node that the arguments name, or else the one that `config` would run.
    ///
    /// # Errors
    /// [`Failure::Usage`] for an invalid URL, token or certificate file.
    pub(crate) fn of(arguments: &Arguments, config: &Config) -> Result<Node, Failure> {
        Node::holding(&ChannelArgument::default(), arguments, config)
    }

    /// Returns the node of a channel. `--url` takes precedence over the channel's URL, and the default is as for [`Node::of`].
    ///
    /// # Errors
    /// [`Failure::Usage`] as for [`Node::of`].
    pub(crate) fn holding(channel: &ChannelArgument, arguments: &Arguments, config: &Config) -> Result<Node, Failure> {
        let own = BaseUrl::of(config);
        let bad = |why| Failure::usage(format!("--url must be http://HOST[:PORT] or https://HOST[:PORT], but {why}"));
        let explicit = arguments.text("--url").map(BaseUrl::parse).transpose().map_err(bad)?;
        // A channel's URL may come from anyone, so the configured API token must not be sent to a different host that it names.
        let is_foreign =
            explicit.is_none() && channel.base_url.as_ref().is_some_and(|base_url| !base_url.is_same_node(&own));
        let given = explicit.or_else(|| channel.base_url.clone());
        let trust = match arguments.text("--ca") {
            _ if arguments.has("--insecure") => Trust::Anyone,
            Some(path) => Trust::File(path),
            // The local node's certificate names the public domain, and the connection does not leave this machine.
            None if given.is_none() => Trust::Anyone,
            None => Trust::Machine,
        };
        let is_default = given.is_none() && !arguments.has_config_file();
        let base_url = given.unwrap_or(own);
        let tls = if base_url.tls { Some(trust.connector()?) } else { None };
        let of_config = || config.api_token.as_ref().map(|token| String::from_utf8_lossy(token.expose()).into_owned());
        // A user's JWT replaces the file's API token, which would give the command all rights.
        let is_user = arguments.has_config_file() && channel.token.as_deref().is_some_and(is_jwt);
        let auth = match arguments.text("--auth") {
            Some(token) => Some(in_file(token)),
            None => channel.auth.clone().or_else(|| of_config().filter(|_| !is_foreign && !is_user)),
        };
        if auth.as_deref().is_some_and(|token| !is_field_value(token)) {
            return Err(Failure::usage("the API token contains invalid characters; check --auth or WRS_AUTH_TOKEN"));
        }
        Ok(Node { base_url, tls, auth, is_default })
    }

    /// The host and port, formatted for a URL or a `Host` header.
    pub(crate) fn authority(&self) -> String {
        self.base_url.authority()
    }

    /// The path prefix of the node's API.
    pub(crate) fn base(&self) -> &str {
        &self.base_url.base
    }

    /// The API token.
    pub(crate) fn auth(&self) -> Option<&str> {
        self.auth.as_deref()
    }

    /// Opens a connection, within [`CONNECT_TIMEOUT`].
    pub(crate) async fn dial(&self) -> Result<Stream, Failure> {
        let advice =
            if self.is_default { "; for a server at another address, pass --config FILE or --url" } else { "" };
        let dial = async { self.open().await.map_err(|error| self.unreachable(&format_args!("{error}{advice}"))) };
        within(CONNECT_TIMEOUT, &format!("connecting to {self}"), dial).await
    }

    async fn open(&self) -> io::Result<Stream> {
        let addresses = smol::net::resolve((self.base_url.host.as_str(), self.base_url.port)).await?;
        let attempts = addresses.into_iter().map(Async::<TcpStream>::connect);
        let tcp = first_connected(attempts, io::Error::other("the host name resolves to no address")).await?;
        tcp.get_ref().set_nodelay(true)?;
        let Some(tls) = &self.tls else { return Ok(Stream::Plain(tcp)) };
        let name = ServerName::try_from(self.base_url.host.clone()).map_err(io::Error::other)?;
        let stream = tls.connect(name, tcp).await.map_err(|error| {
            let reason = error.get_ref().and_then(|reason| reason.downcast_ref::<rustls::Error>());
            match reason {
                Some(rustls::Error::InvalidMessage(_)) => io::Error::other("the server does not use TLS; try http://"),
                _ => error,
            }
        })?;
        Ok(Stream::Tls(Box::new(stream)))
    }

    /// Builds the error for a connection that failed or broke.
    pub(crate) fn unreachable(&self, why: &dyn fmt::Display) -> Failure {
        Failure::refused(format!("cannot reach {self}: {why}"))
    }
}

/// Runs `work` with a timeout. `what` names the operation in the error message.
pub(crate) async fn within<T>(
    limit: Duration,
    what: &str,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let too_long = async {
        Timer::after(limit).await;
        Err(Failure::refused(format!("{what} timed out after {} s", limit.as_secs_f64())))
    };
    smol::future::or(work, too_long).await
}

/// Resolves the value of `--auth`, which is a token or `@FILE` with the token on its first line. If the file cannot be read, the
/// value itself is used, because a token may also start with `@`.
fn in_file(token: &str) -> String {
    match file::path_in(token).map(file::read) {
        Some(Ok(text)) => text::value(text::trim(&text).lines().next().unwrap_or_default()).to_owned(),
        Some(Err(why)) => {
            remark(&format!("cannot read the file given to --auth ({why}); using the value itself as the token"));
            token.to_owned()
        }
        None => token.to_owned(),
    }
}

/// Channel tokens contain no dots.
fn is_jwt(token: &str) -> bool {
    token.matches('.').count() == 2
}

/// Whether a token consists of visible ASCII, so that it can be sent in an HTTP header.
pub(crate) fn is_field_value(token: &str) -> bool {
    token.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_times_out() {
        let never = within(Duration::from_millis(1), "waiting", smol::future::pending::<Result<(), Failure>>());
        assert_eq!(smol::block_on(never), Err(Failure::refused("waiting timed out after 0.001 s")));
    }
}
