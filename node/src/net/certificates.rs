//! Loads the node's certificates, at startup and on SIGHUP, and sets up TLS for new connections.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::UnixTime;
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use wrs_core::action::Over;
use wrs_core::config::{Config, TlsPaths};
use wrs_core::unstable::codec::pem;
use wrs_core::unstable::codec::tls::{self, LinkTls, TlsError};
use wrs_core::unstable::error_list::ErrorList;
use wrs_core::unstable::event::Event;
use wrs_core::unstable::time::rfc_3339;
use wrs_core::wire::line::Line;

use crate::process::log::Log;

/// The TLS configuration for each kind of connection that uses TLS.
#[derive(Clone, Debug, Default)]
pub struct Certificates {
    clients: Option<Arc<ServerConfig>>,
    /// Replaces `clients` on the API port.
    http2_clients: Option<Arc<ServerConfig>>,
    links: Option<LinkTls>,
    probe: Option<Arc<ClientConfig>>,
    /// Present if the certificate for clients had expired when it was read. Links between nodes ignore dates.
    expiry_warning: Option<String>,
}

impl Certificates {
    /// Reads the configured certificate and key files.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The message names its variable and path, and never includes its contents.
    pub fn read(config: &Config) -> Result<Self, String> {
        let read_for_clients = |paths: &TlsPaths| {
            read_key_pair(paths, "WRS_SSL", |chain, key| {
                Ok((tls::server_config(chain, key)?, expiry_warning(&paths.cert, chain)))
            })
        };
        let mut errors = ErrorList::default();
        let (clients, expiry_warning) =
            config.tls.as_ref().and_then(|paths| errors.check(read_for_clients(paths))).unzip();
        let links =
            config.node_tls.as_ref().and_then(|paths| errors.check(read_key_pair(paths, "WRS_NODE_SSL", LinkTls::new)));
        errors.finish(Certificates {
            clients,
            expiry_warning: expiry_warning.flatten(),
            http2_clients: None,
            links,
            probe: config.public_ssl.then(tls::probe_config).transpose().map_err(|error| error.to_string())?,
        })
    }

    /// A warning about a certificate that is in use although it has expired.
    pub(crate) fn warning(&self) -> Option<String> {
        self.expiry_warning.clone()
    }

    /// Reads the files again and logs the result. Returns `None` if none are configured or one is invalid.
    pub fn reload(config: &Config, log: &Log) -> Option<Self> {
        Certificates::reload_with(config, log, |certificates| certificates)
    }

    /// Like [`Certificates::reload`], but logs the success only after `apply` has returned. So a connection that is
    /// opened after the log line uses the new certificates.
    pub(crate) fn reload_with<T>(config: &Config, log: &Log, apply: impl FnOnce(Self) -> T) -> Option<T> {
        if config.tls.is_none() && config.node_tls.is_none() {
            return None;
        }
        match Certificates::read(config) {
            Ok(certificates) => {
                if let Some(why) = certificates.warning() {
                    log.write(Event::ConfigDoubtful { why });
                }
                let applied = apply(certificates);
                log.write(Event::CertificatesRead);
                Some(applied)
            }
            Err(why) => {
                log.write(Event::CertificatesRefused { why });
                None
            }
        }
    }

    /// Offers HTTP/2 to clients too.
    pub(crate) fn with_http2(mut self, is_enabled: bool) -> Self {
        self.http2_clients = self.clients.as_deref().filter(|_| is_enabled).map(|config| {
            let mut config = config.clone();
            config.alpn_protocols.insert(0, b"h2".to_vec());
            Arc::new(config)
        });
        self
    }

    /// Creates the line for a client connection.
    ///
    /// # Errors
    /// See [`Line::encrypted`].
    pub fn for_client(&self) -> Result<Line, TlsError> {
        self.http2_clients
            .as_ref()
            .or(self.clients.as_ref())
            .cloned()
            .map_or_else(|| Ok(Line::plain()), Line::encrypted)
    }

    /// Creates the line for a connection on a port of `WRS_LISTEN`. Returns `None` if TLS cannot be set up.
    pub(crate) fn for_listener(&self, is_tls: bool) -> Option<Line> {
        if is_tls { Line::encrypted_only(self.clients.clone()?).ok() } else { Some(Line::plain()) }
    }

    /// Creates the line for a link that another node has opened.
    ///
    /// # Errors
    /// See [`Line::encrypted`].
    pub fn for_link(&self) -> Result<Line, TlsError> {
        self.links.as_ref().map_or_else(|| Ok(Line::plain()), |links| Line::encrypted(links.server.clone()))
    }

    /// Creates the line for a connection that this node has opened to `host`.
    ///
    /// # Errors
    /// See [`Line::encrypted_client`].
    pub fn for_dialed(&self, host: &str, over: Over) -> Result<Line, TlsError> {
        let config = match over {
            Over::Link => self.links.as_ref().map(|links| links.client.clone()),
            Over::Api => self.probe.clone(),
        };
        config.map_or_else(|| Ok(Line::plain()), |config| Line::encrypted_client(config, host))
    }
}

/// Returns a warning if the first certificate of a PEM chain has expired.
fn expiry_warning(path: &Path, chain: &[u8]) -> Option<String> {
    let chain = pem::certificates(chain).ok()?;
    let own = ParsedCertificate::try_from(chain.first()?).ok()?;
    // rustls has no getter for the dates, but it checks them before it looks for an issuer.
    match verify_server_cert_signed_by_trust_anchor(&own, &RootCertStore::empty(), &[], UnixTime::now(), &[]) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => Some(format!(
            "WRS_SSL_CERT_PATH={:?}: the certificate expired at {}, so clients will refuse it",
            path.display().to_string(),
            rfc_3339(Duration::from_secs(not_after.as_secs()))
        )),
        _ => None,
    }
}

/// Reads a certificate and its key. An error names the variable of the faulty file, which starts with `prefix`.
fn read_key_pair<T>(
    paths: &TlsPaths,
    prefix: &str,
    make: impl FnOnce(&[u8], &[u8]) -> Result<T, TlsError>,
) -> Result<T, String> {
    let cert = format!("{prefix}_CERT_PATH={:?}", paths.cert.display().to_string());
    let key = format!("{prefix}_KEY_PATH={:?}", paths.key.display().to_string());
    let read = |path: &Path, name: &str| std::fs::read(path).map_err(|error| format!("{name}: {error}"));
    let mut errors = ErrorList::default();
    let files = errors.check(read(&paths.cert, &cert)).zip(errors.check(read(&paths.key, &key)));
    let (certificate, private) = files.ok_or_else(|| errors.into_text())?;
    make(&certificate, &private).map_err(|error| match error {
        TlsError::NoCertificate | TlsError::Certificate(_) => format!("{cert}: {error}"),
        TlsError::NoKey | TlsError::Key(_) => format!("{key}: {error}"),
        TlsError::Unfit(_) => format!("{cert} and {key}: {error}"),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::conformance::Scratch;

    fn config(scratch: &Scratch) -> Config {
        let paths = Some(scratch.certificate());
        Config { tls: paths.clone(), node_tls: paths, public_ssl: true, ..Config::default() }
    }

    fn log(config: &Config) -> Log {
        Log::new(Arc::new(config.clone())).unwrap()
    }

    #[test]
    fn each_connection_kind_uses_tls_if_configured() {
        let scratch = Scratch::new();
        let all = config(&scratch);
        let none = Config { tls: None, node_tls: None, public_ssl: false, ..all.clone() };
        for (config, expected) in [
            (none.clone(), [false, false, false, false]),
            (Config { tls: all.tls.clone(), ..none.clone() }, [true, false, false, false]),
            (Config { node_tls: all.node_tls.clone(), ..none.clone() }, [false, true, true, false]),
            // A proxy terminates TLS.
            (Config { public_ssl: true, ..none }, [false, false, false, true]),
            (all, [true, true, true, true]),
        ] {
            let certificates = Certificates::read(&config).unwrap();
            let lines = [
                certificates.for_client(),
                certificates.for_link(),
                certificates.for_dialed("node", Over::Link),
                certificates.for_dialed("api", Over::Api),
            ];
            assert_eq!(lines.map(|line| line.unwrap().is_encrypted()), expected);
        }
    }

    #[test]
    fn invalid_files_are_named_in_the_error_and_not_loaded() {
        let scratch = Scratch::new();
        let config = config(&scratch);
        let key = fs::read_to_string(scratch.path().join("key.pem")).unwrap();
        assert!(Certificates::reload(&config, &log(&config)).is_some());
        for corrupted in ["cert.pem", "key.pem"] {
            let original = fs::read(scratch.path().join(corrupted)).unwrap();
            fs::write(scratch.path().join(corrupted), "nothing").unwrap();
            let why = Certificates::read(&config).unwrap_err();
            assert!(
                why.contains(corrupted) && why.starts_with("WRS_SSL_") && !key.lines().any(|line| why.contains(line)),
                "{why}"
            );
            assert!(Certificates::reload(&config, &log(&config)).is_none());
            fs::write(scratch.path().join(corrupted), original).unwrap();
        }
        fs::remove_file(scratch.path().join("key.pem")).unwrap();
        let why = Certificates::read(&config).unwrap_err();
        assert!(why.starts_with("WRS_SSL_KEY_PATH=") && why.contains("key.pem"), "{why}");
    }

    #[test]
    fn truncated_chain_is_not_loaded() {
        let scratch = Scratch::new();
        let config = config(&scratch);
        let original = fs::read_to_string(scratch.path().join("cert.pem")).unwrap();
        let cut = original.lines().take(3).collect::<Vec<_>>().join("\n");
        fs::write(scratch.path().join("cert.pem"), format!("{original}{cut}")).unwrap();
        assert!(Certificates::reload(&config, &log(&config)).is_none());
        let why = Certificates::read(&config).unwrap_err();
        assert!(why.ends_with("the certificate file is truncated: PEM block 2 has no BEGIN or END line"), "{why}");
    }

    #[test]
    fn reload_does_nothing_without_certificate_files() {
        let config = Config { public_ssl: true, ..Config::default() };
        assert!(Certificates::reload(&config, &log(&config)).is_none());
    }
}
