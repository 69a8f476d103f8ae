//! Self-signed certificates for tests.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};

/// A self-signed certificate for `localhost`, stored in files with its key.
pub struct Certificate {
    directory: PathBuf,
    der: CertificateDer<'static>,
}

impl Certificate {
    /// Creates a certificate in a temporary directory, which is removed on drop.
    pub fn new() -> Certificate {
        use std::sync::atomic::{AtomicU32, Ordering};
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let directory = std::env::temp_dir().join(format!("wrs-scenario-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let der = write(&directory);
        Certificate { directory, der }
    }

    /// Replaces the certificate with a new one in the same files.
    pub fn replace(&mut self) {
        self.der = write(&self.directory);
    }

    /// Replaces the certificate with one that expired on 2 January 2020.
    pub fn expire(&mut self) {
        let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2020, 1, 2);
        let key = rcgen::KeyPair::generate().unwrap();
        let cert = params.self_signed(&key).unwrap();
        std::fs::write(self.directory.join("cert.pem"), cert.pem()).unwrap();
        std::fs::write(self.directory.join("key.pem"), key.serialize_pem()).unwrap();
        self.der = cert.der().clone();
    }

    /// The directory that contains the files.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The `WRS_SSL_CERT_PATH` setting for this certificate.
    pub fn cert_setting(&self) -> String {
        format!("WRS_SSL_CERT_PATH={}", self.directory.join("cert.pem").display())
    }

    /// The `WRS_SSL_KEY_PATH` setting for this certificate.
    pub fn key_setting(&self) -> String {
        format!("WRS_SSL_KEY_PATH={}", self.directory.join("key.pem").display())
    }

    /// A client configuration that trusts only this certificate.
    pub fn client(&self) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.der.clone()).unwrap();
        let provider = wrs_core::unstable::codec::tls::provider();
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
    }
}

impl Default for Certificate {
    fn default() -> Self {
        Certificate::new()
    }
}

impl Drop for Certificate {
    fn drop(&mut self) {
        // A leftover temporary directory is harmless.
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

fn write(directory: &Path) -> CertificateDer<'static> {
    let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    let made = rcgen::generate_simple_self_signed(names).unwrap();
    std::fs::write(directory.join("cert.pem"), made.cert.pem()).unwrap();
    std::fs::write(directory.join("key.pem"), made.signing_key.serialize_pem()).unwrap();
    made.cert.der().clone()
}
