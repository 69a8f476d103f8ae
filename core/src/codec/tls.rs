//! Sans-I/O TLS: rustls over memory buffers.
//!
//! A configuration is built once and shared, and a replacement applies only to later connections. There are three:
//! [`server_config`] for clients, [`LinkTls`] for both ends of a link between nodes, and [`probe_config`] for discovering which
//! node is behind the service's address.

use std::io::{self, Read, Write};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, Connection, DigitallySignedStruct,
    DistinguishedName, InconsistentKeys, InvalidMessage, ServerConfig, ServerConnection, SignatureScheme,
};

use super::pem::{self, PemFault};

/// Why a certificate or its key cannot be used.
#[derive(Debug)]
pub enum TlsError {
    /// The PEM text of the certificate file holds no certificate.
    NoCertificate,
    /// The PEM text of the key file holds no private key.
    NoKey,
    /// The certificate file is invalid for another reason.
    Certificate(PemFault),
    /// The key file is invalid for another reason.
    Key(PemFault),
    /// The certificate and key do not match, or rustls rejects them.
    Unfit(rustls::Error),
}

impl std::fmt::Display for TlsError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            TlsError::NoCertificate => f.write_str("the certificate file contains no PEM certificate"),
            TlsError::NoKey => f.write_str("the key file contains no PEM private key"),
            TlsError::Certificate(why) => write!(f, "the certificate file {why}"),
            TlsError::Key(why) => write!(f, "the key {why}"),
            TlsError::Unfit(rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
                f.write_str("the key does not match the first certificate, which must be the node's own")
            }
            TlsError::Unfit(why) => write!(f, "certificate and key cannot be used: {why}"),
        }
    }
}

impl std::error::Error for TlsError {}

/// Builds a server configuration from PEM data, for TLS 1.2 and 1.3. ALPN offers only HTTP/1.1.
pub fn server_config(certificates: &[u8], key: &[u8]) -> Result<Arc<ServerConfig>, TlsError> {
    let (chain, key) = read_pem(certificates, key)?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Unfit)?
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .map_err(TlsError::Unfit)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// The cryptography for all TLS: the provider that the process has installed, or else ring. The servers install aws-lc-rs.
pub fn provider() -> Arc<CryptoProvider> {
    #[allow(deprecated, reason = "the libraries keep ring, because a second provider can make a host's rustls panic")]
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(rustls::crypto::ring::default_provider()))
}

type Pair = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn read_pem(certificates: &[u8], key: &[u8]) -> Result<Pair, TlsError> {
    let chain = pem::certificates(certificates).map_err(|fault| match fault {
        PemFault::Missing { .. } => TlsError::NoCertificate,
        fault => TlsError::Certificate(fault),
    })?;
    if chain.first().is_some_and(pem::is_version_1) {
        return Err(TlsError::Certificate(PemFault::Version1));
    }
    let key = pem::private_key(key).map_err(|fault| match fault {
        PemFault::Missing { .. } => TlsError::NoKey,
        fault => TlsError::Key(fault),
    })?;
    // rustls gives no reason when it rejects a key, so try loading it here in order to report one.
    let usable = provider().key_provider.load_private_key(key.clone_key());
    usable.map_err(|_| TlsError::Key(pem::unusable(&key)))?;
    Ok((chain, key))
}

/// Mutual TLS 1.3 for the links between nodes.
///
/// A node presents the certificate that matches its key. It accepts any certificate in its own file, if the peer proves that it
/// holds the key. Names, dates and authorities are ignored. A certificate can therefore be rotated node by node: add the new one
/// to every file, then replace each key, and finally remove the old one.
#[derive(Clone, Debug)]
pub struct LinkTls {
    /// For incoming links.
    pub server: Arc<ServerConfig>,
    /// For outgoing links.
    pub client: Arc<ClientConfig>,
}

impl LinkTls {
    /// Builds the configurations of both ends from PEM data. The certificates may be in any order.
    ///
    /// # Errors
    /// Fails if a certificate or the key is missing or invalid, or if the key matches none of the certificates.
    pub fn new(certificates: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let (trusted, key) = read_pem(certificates, key)?;
        let chain = vec![belonging_to(&key, &trusted)?];
        let ours = Arc::new(Trusted { only: Some(trusted), provider: provider() });
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(TlsError::Unfit)?
            .with_client_cert_verifier(ours.clone())
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(TlsError::Unfit)?;
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(TlsError::Unfit)?
            .dangerous()
            .with_custom_certificate_verifier(ours)
            .with_client_auth_cert(chain, key)
            .map_err(TlsError::Unfit)?;
        // A session ticket would let in a node whose certificate is no longer trusted.
        client.resumption = Resumption::disabled();
        Ok(LinkTls { server: Arc::new(server), client: Arc::new(client) })
    }
}

/// Finds the certificate that matches a key.
fn belonging_to(
    key: &PrivateKeyDer<'static>,
    certificates: &[CertificateDer<'static>],
) -> Result<CertificateDer<'static>, TlsError> {
    let signing = provider().key_provider.load_private_key(key.clone_key()).map_err(TlsError::Unfit)?;
    let mut why = InconsistentKeys::KeyMismatch.into();
    for certificate in certificates {
        match CertifiedKey::new(vec![certificate.clone()], signing.clone()).keys_match() {
            Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => return Ok(certificate.clone()),
            Err(error) => why = error,
        }
    }
    Err(TlsError::Unfit(why))
}

/// Builds a client configuration for HTTP/1.1 that accepts any certificate. The caller must not send secrets over it, and must
/// treat responses as unauthenticated.
///
/// # Errors
/// Fails if the crypto provider supports none of the default TLS versions, which cannot happen with the built-in one.
pub fn probe_config() -> Result<Arc<ClientConfig>, TlsError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Unfit)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Trusted { only: None, provider: provider() }))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// A verifier for pinned certificates. The peer must always prove that it holds the certificate's key.
#[derive(Debug)]
struct Trusted {
    /// The trusted certificates, or `None` for any.
    only: Option<Vec<CertificateDer<'static>>>,
    provider: Arc<CryptoProvider>,
}

impl Trusted {
    fn check(&self, shown: &CertificateDer<'_>) -> Result<(), rustls::Error> {
        match &self.only {
            Some(only) if !only.contains(shown) => {
                Err(rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn check_tls12(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, shown, signed, &self.provider.signature_verification_algorithms)
    }

    fn check_tls13(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, shown, signed, &self.provider.signature_verification_algorithms)
    }

    fn schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Trusted {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(shown).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.check_tls12(message, shown, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.check_tls13(message, shown, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

impl ClientCertVerifier for Trusted {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.check(shown).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.check_tls12(message, shown, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.check_tls13(message, shown, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes()
    }
}

/// A TLS connection has failed. Any alert for the peer is ready to be sent.
#[derive(Debug)]
pub struct TlsFault(pub rustls::Error);

impl std::fmt::Display for TlsFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        use AlertDescription as Alert;
        match &self.0 {
            // Only links check certificates.
            rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure) => {
                f.write_str("the peer's certificate is not in WRS_NODE_SSL_CERT_PATH")
            }
            rustls::Error::NoCertificatesPresented => f.write_str("the peer presented no certificate"),
            rustls::Error::AlertReceived(
                Alert::AccessDenied
                | Alert::BadCertificate
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::UnknownCA,
            ) => f.write_str("the peer does not trust the certificate of this node"),
            rustls::Error::AlertReceived(Alert::CertificateRequired) => {
                f.write_str("the peer requires a certificate from this node")
            }
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
                f.write_str("the peer does not speak TLS")
            }
            other => write!(f, "{other}"),
        }
    }
}

/// One connection's TLS.
#[derive(Debug)]
pub struct Tls {
    connection: Connection,
    /// Whether nothing has arrived yet, so that the first bytes may turn out to be HTTP without TLS.
    may_be_plain: bool,
    record: PartialRecord,
}

/// Follows the record boundaries in received ciphertext. rustls buffers an incomplete record, but does not report its size.
#[derive(Debug, Default)]
struct PartialRecord {
    /// Bytes of the record that have arrived, including its header.
    arrived: usize,
    /// The last two bytes of the header, which are the length of the payload (RFC 8446 section 5.1).
    length: u16,
}

impl PartialRecord {
    const HEADER: usize = 5;

    fn advance(&mut self, mut cipher: &[u8]) {
        while let Some(byte) = cipher.first() {
            let mut taken = 1;
            if self.arrived < Self::HEADER {
                self.length = self.length << 8 | u16::from(*byte);
            } else {
                taken = cipher.len().min(Self::HEADER + usize::from(self.length) - self.arrived);
            }
            self.arrived += taken;
            cipher = cipher.get(taken..).unwrap_or_default();
            if self.arrived == Self::HEADER + usize::from(self.length) {
                *self = PartialRecord::default();
            }
        }
    }
}

impl Tls {
    /// Creates the server side of a connection.
    ///
    /// # Errors
    /// Fails if rustls rejects the configuration, which does not happen with those from this module.
    pub fn server(config: Arc<ServerConfig>) -> Result<Self, TlsError> {
        // Only the configuration for clients sets ALPN. The port for links need not recognize plain HTTP.
        let may_be_plain = !config.alpn_protocols.is_empty();
        Ok(Tls { may_be_plain, ..Tls::new(ServerConnection::new(config).map_err(TlsError::Unfit)?.into()) })
    }

    /// Creates the client side of a connection to `host`, a name or an address. [`Tls::take`] returns its first handshake message.
    ///
    /// # Errors
    /// As for [`Tls::server`]. If `host` is not a valid server name, the connection is made without SNI.
    pub fn client(config: Arc<ClientConfig>, host: &str) -> Result<Self, TlsError> {
        let unnamed = || ServerName::IpAddress(std::net::IpAddr::from([0; 4]).into());
        let name = ServerName::try_from(host.to_owned()).unwrap_or_else(|_| unnamed());
        Ok(Tls::new(ClientConnection::new(config, name).map_err(TlsError::Unfit)?.into()))
    }

    fn new(mut connection: Connection) -> Self {
        // The caller's output queue does the buffering and counts the memory, so rustls needs no limit of its own.
        connection.set_buffer_limit(None);
        Tls { connection, may_be_plain: false, record: PartialRecord::default() }
    }

    /// Returns the number of received bytes that are buffered until their record is complete.
    pub(super) fn buffered_input(&self) -> usize {
        self.record.arrived
    }

    /// Whether the connection starts with a plain HTTP request. A method starts with a capital letter, and a TLS record never does.
    pub fn is_plain(&mut self, first: &[u8]) -> bool {
        std::mem::take(&mut self.may_be_plain) && first.first().is_some_and(u8::is_ascii_uppercase)
    }

    /// Makes [`Tls::is_plain`] return false.
    pub(super) fn refuse_plain(&mut self) {
        self.may_be_plain = false;
    }

    /// Decrypts bytes from the socket, and appends the plaintext to `plain`. Returns true if the peer has sent `close_notify`.
    pub fn received(&mut self, mut cipher: &[u8], plain: &mut Vec<u8>) -> Result<bool, TlsFault> {
        self.record.advance(cipher);
        let mut ended = false;
        while !cipher.is_empty() {
            let before = cipher.len();
            // Reading from a slice fails only if the buffer is full, and the buffer is emptied in every round.
            let read = self.connection.read_tls(&mut cipher).unwrap_or(0);
            let state = self.connection.process_new_packets().map_err(TlsFault)?;
            ended |= state.peer_has_closed();
            if state.plaintext_bytes_to_read() > 0 {
                match self.connection.reader().read_to_end(plain) {
                    Ok(_) => ended = true,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(_) => ended = true,
                }
            }
            if read == 0 && cipher.len() == before {
                break;
            }
        }
        Ok(ended)
    }

    /// Encrypts `plain`. [`Tls::take`] returns the ciphertext.
    pub fn encrypt(&mut self, plain: &[u8]) {
        // This cannot fail, because the buffer has no limit.
        let _ = self.connection.writer().write_all(plain);
    }

    /// Queues a `close_notify` alert.
    pub fn close(&mut self) {
        self.connection.send_close_notify();
    }

    /// Appends all pending output to `cipher`: handshake messages, alerts and data.
    pub fn take(&mut self, cipher: &mut Vec<u8>) {
        while self.connection.wants_write() {
            if !matches!(self.connection.write_tls(cipher), Ok(written) if written > 0) {
                break;
            }
        }
    }

    /// Whether the handshake is still under way.
    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn an_incomplete_record_is_counted_however_it_is_split() {
        let record = |length: u16| [&[23, 3, 3][..], &length.to_be_bytes(), &vec![7; length.into()]].concat();
        let cipher = [record(300), record(0), record(1), record(16_000)[..9_000].to_vec()].concat();
        for size in [1, 2, 5, 306, cipher.len()] {
            let mut partial = PartialRecord::default();
            for part in cipher.chunks(size) {
                partial.advance(part);
            }
            assert_eq!(partial.arrived, 9_000, "in parts of {size}");
        }
    }
    use crate::codec::line::{Incoming, Line};

    fn pem() -> (String, String) {
        let made = rcgen::generate_simple_self_signed(vec!["one-for-all".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    fn link_tls() -> LinkTls {
        let (certificate, key) = pem();
        LinkTls::new(certificate.as_bytes(), key.as_bytes()).unwrap()
    }

    /// Transfers one end's pending output to the other. Returns the plaintext received, or the TLS error.
    fn carry(from: &mut Line, to: &mut Line) -> Result<Vec<u8>, String> {
        let (mut scratch, mut plain) = (Vec::new(), Vec::new());
        loop {
            let piece = from.piece(&mut scratch).to_vec();
            if piece.is_empty() {
                return Ok(plain);
            }
            from.wrote(piece.len());
            match to.received(&piece, &mut plain) {
                Incoming::Open | Incoming::Ended => {}
                Incoming::Broken(why) => return Err(why),
            }
        }
    }

    /// Sends a greeting in each direction. Returns what the client and the server received, or the first error.
    fn greet(mut client: Line, mut server: Line) -> Result<(Vec<u8>, Vec<u8>), String> {
        client.push(Bytes::from_static(b"from the client"));
        server.push(Bytes::from_static(b"from the server"));
        let (mut to_client, mut to_server) = (Vec::new(), Vec::new());
        for _ in 0..4 {
            to_server.extend(carry(&mut client, &mut server)?);
            to_client.extend(carry(&mut server, &mut client)?);
        }
        Ok((to_client, to_server))
    }

    fn both(to_client: &[u8], to_server: &[u8]) -> Result<(Vec<u8>, Vec<u8>), String> {
        Ok((to_client.to_vec(), to_server.to_vec()))
    }

    #[test]
    fn nodes_with_the_same_certificate_link_regardless_of_host_names() {
        let tls = link_tls();
        for host in ["node-1.example", "10.0.0.1", "::1", "a_b", "-"] {
            let client = Line::encrypted_client(tls.client.clone(), host).unwrap();
            let server = Line::encrypted(tls.server.clone()).unwrap();
            assert_eq!(greet(client, server), both(b"from the server", b"from the client"), "{host}");
        }
    }

    #[test]
    fn a_line_with_small_pieces_encrypts_little_ahead_of_its_socket() {
        let tls = link_tls();
        let mut client = Line::encrypted_client(tls.client.clone(), "node").unwrap();
        let mut server = Line::encrypted(tls.server.clone()).unwrap();
        for _ in 0..4 {
            carry(&mut client, &mut server).and_then(|_| carry(&mut server, &mut client)).unwrap();
        }
        for (are_small, kib) in [(true, 8), (false, 64)] {
            server.set_small_pieces(are_small);
            server.push(vec![7; 100_000].into());
            assert_eq!(server.piece(&mut Vec::new()).len() >> 10, kib);
            assert_eq!(carry(&mut server, &mut client).unwrap(), [7; 100_000]);
        }
    }

    #[test]
    fn a_node_with_another_certificate_is_refused_by_either_end() {
        let (ours, other) = (link_tls(), link_tls());
        let client = Line::encrypted_client(ours.client.clone(), "node").unwrap();
        let refused = greet(client, Line::encrypted(other.server.clone()).unwrap()).unwrap_err();
        assert!(refused.contains("certificate"), "{refused}");
        // A client that presents an untrusted certificate, and accepts any certificate itself.
        let (certificate, key) = pem();
        let (chain, key) = read_pem(certificate.as_bytes(), key.as_bytes()).unwrap();
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Trusted { only: None, provider: provider() }))
            .with_client_auth_cert(chain, key)
            .unwrap();
        let client = Line::encrypted_client(Arc::new(config), "node").unwrap();
        let refused = greet(client, Line::encrypted(ours.server.clone()).unwrap()).unwrap_err();
        assert!(refused.contains("certificate"), "{refused}");
    }

    #[test]
    fn nodes_are_linked_at_every_step_from_one_certificate_to_the_next() {
        let (old, new) = (pem(), pem());
        let both = format!("{}{}", old.0, new.0);
        let steps = [(&old.0, &old.1), (&both, &old.1), (&both, &new.1), (&new.0, &new.1)];
        let made = steps.map(|(certificates, key)| LinkTls::new(certificates.as_bytes(), key.as_bytes()).unwrap());
        let link = |dials: &LinkTls, accepts: &LinkTls| {
            let client = Line::encrypted_client(dials.client.clone(), "node").unwrap();
            greet(client, Line::encrypted(accepts.server.clone()).unwrap())
        };
        for step in 0..steps.len() {
            // During a rolling change, some nodes are still at the previous step.
            for before in step.saturating_sub(1)..=step {
                assert!(link(&made[step], &made[before]).is_ok() && link(&made[before], &made[step]).is_ok(), "{step}");
            }
        }
        let refused = link(&made[0], &made[3]).unwrap_err();
        assert_eq!(refused, "the peer's certificate is not in WRS_NODE_SSL_CERT_PATH");
    }

    #[test]
    fn both_ends_get_a_readable_reason_for_a_failed_link() {
        let (ours, other) = (link_tls(), link_tls());
        let shake = |mut client: Line, mut server: Line| {
            client.push(Bytes::from_static(b"wrs-link"));
            server.push(Bytes::from_static(b"wrs-link"));
            let (mut dialer, mut acceptor) = (None, None);
            for _ in 0..6 {
                acceptor = acceptor.or(carry(&mut client, &mut server).err());
                dialer = dialer.or(carry(&mut server, &mut client).err());
            }
            [dialer, acceptor].map(Option::unwrap_or_default)
        };
        let encrypted = |tls: &LinkTls| Line::encrypted(tls.server.clone()).unwrap();
        let dials = |tls: &LinkTls| Line::encrypted_client(tls.client.clone(), "node").unwrap();
        let unknown = "the peer's certificate is not in WRS_NODE_SSL_CERT_PATH";
        assert_eq!(
            shake(dials(&ours), encrypted(&other)),
            [unknown, "the peer does not trust the certificate of this node"]
        );
        assert_eq!(shake(dials(&ours), Line::plain())[0], "the peer does not speak TLS");
        assert_eq!(shake(Line::plain(), encrypted(&ours))[1], "the peer does not speak TLS");
    }

    #[test]
    fn a_peer_without_a_certificate_is_rejected() {
        let client = Line::encrypted_client(probe_config().unwrap(), "node").unwrap();
        let refused = greet(client, Line::encrypted(link_tls().server).unwrap()).unwrap_err();
        assert!(refused.to_lowercase().contains("certificate"), "{refused}");
    }

    #[test]
    fn a_peer_with_the_certificate_but_not_its_key_is_rejected() {
        // The certificate alone is not a secret, because every client that connects receives it.
        let ((certificate, _), (_, other_key)) = (pem(), pem());
        let tls = LinkTls::new(certificate.as_bytes(), other_key.as_bytes());
        assert!(matches!(tls, Err(TlsError::Unfit(_))), "a mismatched key must be refused: {tls:?}");
    }

    #[test]
    fn a_probe_reaches_the_service_whatever_its_certificate() {
        let (certificate, key) = pem();
        let server = server_config(certificate.as_bytes(), key.as_bytes()).unwrap();
        let client = Line::encrypted_client(probe_config().unwrap(), "another.example").unwrap();
        assert_eq!(greet(client, Line::encrypted(server).unwrap()), both(b"from the server", b"from the client"));
    }

    #[test]
    fn garbage_from_a_server_is_reported_as_an_error() {
        let mut client = Line::encrypted_client(link_tls().client, "node").unwrap();
        let mut plain = Vec::new();
        assert!(matches!(client.received(b"HTTP/1.1 400 Bad Request\r\n\r\n", &mut plain), Incoming::Broken(_)));
        assert!(plain.is_empty());
    }

    #[test]
    fn a_missing_certificate_and_a_missing_key_have_different_errors() {
        let (certificate, key) = pem();
        assert!(matches!(LinkTls::new(b"", key.as_bytes()), Err(TlsError::NoCertificate)));
        assert!(matches!(LinkTls::new(certificate.as_bytes(), b""), Err(TlsError::NoKey)));
        assert!(matches!(server_config(b"", key.as_bytes()), Err(TlsError::NoCertificate)));
    }
}
