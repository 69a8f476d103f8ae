//! TLS for webhook requests, the bridge and the engine: the trusted certificate authorities, and readable error messages.

use std::path::Path;
use std::sync::Arc;
use std::{env, io};

use futures_rustls::TlsConnector;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use rustls_native_certs::{CertificateResult, load_certs_from_paths};

/// The authorities that this machine trusts, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`. If there are none, as in a minimal
/// container image, Mozilla's are used.
pub(crate) fn trusted() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    roots
}

/// A warning for each path in `SSL_CERT_FILE` and `SSL_CERT_DIR` that provides no certificate.
pub(crate) fn trust_warnings() -> Vec<String> {
    let check = |name: &str, path: &Path, loaded: CertificateResult| {
        let (usable, _) = RootCertStore::empty().add_parsable_certificates(loaded.certs);
        let why = loaded.errors.first().map_or("it contains no PEM certificate".to_owned(), ToString::to_string);
        (usable == 0).then(|| format!("{name}={:?} is ignored for webhooks: {why}", path.display().to_string()))
    };
    let mut warnings = Vec::new();
    if let Some(file) = env::var_os("SSL_CERT_FILE") {
        let file = Path::new(&file);
        warnings.extend(check("SSL_CERT_FILE", file, load_certs_from_paths(Some(file), None)));
    }
    let directories = env::var_os("SSL_CERT_DIR").unwrap_or_default();
    for directory in env::split_paths(&directories).filter(|path| !path.as_os_str().is_empty()) {
        warnings.extend(check("SSL_CERT_DIR", &directory, load_certs_from_paths(None, Some(&directory))));
    }
    warnings
}

pub(super) fn connector(roots: RootCertStore) -> Result<TlsConnector, String> {
    Ok(TlsConnector::from(Arc::new(client_config(roots)?)))
}

pub(crate) fn client_config(roots: RootCertStore) -> Result<ClientConfig, String> {
    let provider = wrs_core::unstable::codec::tls::provider();
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(config)
}

/// Explains an error if it comes from TLS. The text of most rustls errors is the name of an enum variant.
pub(crate) fn describe(error: &io::Error) -> Option<String> {
    let why = match error.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(error) => format!("the certificate {}", describe_certificate(error)),
        rustls::Error::InvalidMessage(_) => "the response is not valid TLS; check the URL's scheme and port".to_owned(),
        rustls::Error::AlertReceived(alert) => format!("the server rejected the connection ({})", words(alert)),
        rustls::Error::PeerIncompatible(why) => format!("the server is not compatible ({})", words(why)),
        rustls::Error::PeerMisbehaved(why) => format!("the server violated the protocol ({})", words(why)),
        other => other.to_string(),
    };
    Some(format!("TLS: {why}"))
}

/// Whether a certificate was refused because it does not cover the requested name.
pub(crate) fn is_wrong_name(error: &io::Error) -> bool {
    use CertificateError::{NotValidForName, NotValidForNameContext};
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    matches!(cause, Some(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })))
}

fn describe_certificate(error: &CertificateError) -> String {
    use CertificateError as E;
    match error {
        E::UnknownIssuer => "is not from a trusted authority, or its chain is incomplete (see SSL_CERT_FILE)".into(),
        E::Expired | E::ExpiredContext { .. } => "has expired".into(),
        E::NotValidYet | E::NotValidYetContext { .. } => "is not valid yet".into(),
        E::NotValidForName | E::NotValidForNameContext { .. } => "is not valid for the URL's host".into(),
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => "is not valid for server authentication".into(),
        E::Other(other) => match words(&other.0).as_str() {
            // This is what `openssl req -x509` creates by default.
            "ca used as end entity" => {
                "is a CA certificate, but the server needs its own certificate with CA:FALSE".into()
            }
            why => format!("is invalid ({why})"),
        },
        other => format!("is invalid ({})", words(other)),
    }
}

/// The name of an enum variant as words: `HandshakeFailure` becomes `handshake failure`.
fn words(variant: &impl std::fmt::Debug) -> String {
    let (mut words, mut previous) = (String::new(), 'A');
    for letter in format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_ascii_uppercase() && !previous.is_ascii_uppercase() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
        previous = letter;
    }
    words
}

#[cfg(test)]
mod tests {
    use rustls::{AlertDescription, InvalidMessage};

    use super::*;

    #[test]
    fn errors_are_plain_english() {
        for (error, wanted) in [
            (
                rustls::Error::AlertReceived(AlertDescription::HandshakeFailure),
                "the server rejected the connection (handshake failure)",
            ),
            (InvalidMessage::InvalidContentType.into(), "check the URL's scheme and port"),
            (CertificateError::Expired.into(), "the certificate has expired"),
            (CertificateError::BadSignature.into(), "the certificate is invalid (bad signature)"),
        ] {
            let text = describe(&io::Error::new(io::ErrorKind::InvalidData, error)).unwrap();
            assert!(text.starts_with("TLS: ") && text.ends_with(wanted), "{text}");
        }
        assert_eq!(describe(&io::ErrorKind::ConnectionReset.into()), None);
    }
}
