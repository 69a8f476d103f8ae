//! TLS for the HTTP client, the bridge and the engine: the client's configuration, and readable error messages.

use std::io;
use std::sync::Arc;

use futures_rustls::TlsConnector;
use rustls::{CertificateError, ClientConfig, RootCertStore};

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
            "unsupported cert version" => "uses X.509 version 1; issue one of version 3 with a subjectAltName".into(),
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
