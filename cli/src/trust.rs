//! Verification of a node's TLS certificate. The server uses it for the database of its outbox too.

use std::io;
use std::sync::Arc;

use futures_rustls::TlsConnector;
use rustls::CertificateError::{BadEncoding, Expired, NotValidForName, NotValidForNameContext, NotValidYet};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{
    CryptoProvider, verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use wrs_core::unstable::codec::pem;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::oid::db::rfc5280::ID_CE_SUBJECT_ALT_NAME;
use x509_cert::der::{Decode, Encode};
use x509_cert::{Certificate, TbsCertificate};

use crate::failure::Failure;
use crate::roots::{system_roots, trust_warnings, trusted_roots};
use crate::stderr::remark;

/// Which certificates to trust.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Trust<'a> {
    /// The system's root certificates, or Mozilla's if it has none.
    Machine,
    /// Only the certificates in this file, either as authorities or as the node's own certificate.
    File(&'a str),
    /// Any certificate. The connection is encrypted, but the peer is not authenticated.
    Anyone,
}

impl Trust<'_> {
    /// Builds a TLS connector that trusts these certificates.
    ///
    /// # Errors
    /// [`Failure::Usage`] for a file that cannot be read or holds no certificate.
    pub(crate) fn connector(self) -> Result<TlsConnector, Failure> {
        let (roots, listed) = self.certificates()?;
        let config = client_config((self != Trust::Anyone).then_some(roots), listed, NameCheck::UnlessListed)
            .map_err(|why| Failure::refused(format!("{why}; use --ca")))?;
        Ok(TlsConnector::from(Arc::new(config)))
    }

    /// Returns the root store, and the certificates that are accepted directly as the node's own.
    fn certificates(self) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), Failure> {
        let mut roots = RootCertStore::empty();
        match self {
            Trust::Anyone => Ok((roots, Vec::new())),
            Trust::Machine => {
                let warnings = trust_warnings();
                for warning in &warnings {
                    remark(&format!("warning: {warning}"));
                }
                // A mistyped path to a private authority must not make a command trust all public ones.
                Ok((if warnings.is_empty() { trusted_roots() } else { system_roots() }, Vec::new()))
            }
            Trust::File(path) => {
                let cannot = |why: &dyn std::fmt::Display| Failure::usage(format!("--ca {path}: {why}"));
                let pem = std::fs::read(path).map_err(|error: io::Error| cannot(&error))?;
                let listed = pem::certificates(&pem).map_err(|fault| cannot(&format_args!("the file {fault}")))?;
                let (usable, _) = roots.add_parsable_certificates(listed.iter().cloned());
                if usable == 0 {
                    return Err(cannot(&"the file contains no usable certificate"));
                }
                Ok((roots, listed))
            }
        }
    }
}

/// When a certificate must be valid for the name that was dialed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameCheck {
    /// Its authority is enough.
    Never,
    /// Unless it is itself one of the listed certificates.
    UnlessListed,
    /// Even then.
    Always,
}

/// Builds a configuration that accepts the certificates of `roots` and those in `listed`. Without roots, it accepts any.
///
/// # Errors
/// `roots` is empty.
pub fn client_config(
    roots: Option<RootCertStore>,
    listed: Vec<CertificateDer<'static>>,
    names: NameCheck,
) -> Result<ClientConfig, String> {
    let provider = wrs_core::unstable::codec::tls::provider();
    let chain =
        roots.map(|roots| WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build());
    let chain = chain.transpose().map_err(|error| format!("no trusted certificates found: {error}"))?;
    let verifier = Arc::new(Verifier { chain, listed, names, provider: provider.clone() });
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| format!("TLS: {error}"))?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Verifies a node's certificate. In every mode, the node must prove that it holds the certificate's private key.
#[derive(Debug)]
struct Verifier {
    /// Verifies the chain, name and validity period. `None` accepts any certificate.
    chain: Option<Arc<WebPkiServerVerifier>>,
    /// Certificates that are accepted without chain verification. `openssl req -x509` marks a self-signed certificate as a CA,
    /// and chain verification rejects a CA as the end entity.
    listed: Vec<CertificateDer<'static>>,
    names: NameCheck,
    provider: Arc<CryptoProvider>,
}

fn parse(certificate: &CertificateDer<'_>) -> Result<TbsCertificate, rustls::Error> {
    Ok(Certificate::from_der(certificate).map_err(|_| BadEncoding)?.tbs_certificate)
}

impl Verifier {
    /// As in libpq, the common name counts if the certificate has no other names.
    fn verify_listed(
        &self,
        listed: &CertificateDer<'_>,
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let TbsCertificate { validity, subject, extensions, .. } = parse(listed)?;
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            return Err(NotValidYet.into());
        }
        if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            return Err(Expired.into());
        }
        if self.names != NameCheck::Always {
            return Ok(());
        }
        if extensions.iter().flatten().any(|extension| extension.extn_id == ID_CE_SUBJECT_ALT_NAME) {
            return verify_server_name(&listed.try_into()?, name);
        }
        let common = subject.0.iter().flat_map(|part| part.0.iter()).find(|attribute| attribute.oid == COMMON_NAME);
        let is_named = common.is_some_and(|common| common.value.value().eq_ignore_ascii_case(name.to_str().as_bytes()));
        if is_named { Ok(()) } else { Err(NotValidForName.into()) }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.chain {
            Some(chain) if !self.listed.iter().any(|listed| listed == end_entity) => {
                match chain.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
                    // The name is checked last, so the chain is valid.
                    Err(rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }))
                        if self.names == NameCheck::Never =>
                    {
                        Ok(ServerCertVerified::assertion())
                    }
                    verified => verified,
                }
            }
            Some(_) => self.verify_listed(end_entity, server_name, now).map(|()| ServerCertVerified::assertion()),
            None => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        if pem::is_version_1(cert) {
            return self.verify_tls13_signature(message, cert, dss);
        }
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    /// rustls cannot read a certificate of version 1, so it gets only the key.
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        if !pem::is_version_1(cert) {
            return verify_tls13_signature(message, cert, dss, algorithms);
        }
        let key = parse(cert)?.subject_public_key_info.to_der().map_err(|_| BadEncoding)?;
        verify_tls13_signature_with_raw_key(message, &key.into(), dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
