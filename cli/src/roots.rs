//! The root certificates for outgoing TLS connections, of both the commands and the server.

use std::env;
use std::path::Path;

use rustls::RootCertStore;
use rustls_native_certs::{CertificateResult, load_certs_from_paths};

/// The authorities that this machine trusts, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`. If there are none, as in a minimal
/// container image, Mozilla's are used.
pub fn trusted_roots() -> RootCertStore {
    or_built_in(system_roots())
}

pub(crate) fn system_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    // Unreadable roots are skipped. If one was needed, the handshake fails with an unknown issuer.
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

fn or_built_in(mut roots: RootCertStore) -> RootCertStore {
    if roots.is_empty() {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    roots
}

/// A warning for each path in `SSL_CERT_FILE` and `SSL_CERT_DIR` that provides no certificate.
pub fn trust_warnings() -> Vec<String> {
    let check = |name: &str, path: &Path, loaded: CertificateResult| {
        let (usable, _) = RootCertStore::empty().add_parsable_certificates(loaded.certs);
        let why = loaded.errors.first().map_or("it contains no PEM certificate".to_owned(), ToString::to_string);
        (usable == 0).then(|| format!("{name}={:?} is ignored: {why}", path.display().to_string()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_roots_are_used_only_if_there_are_no_others() {
        let mut store = or_built_in(RootCertStore::empty());
        assert!(store.len() > 1);
        store.roots.truncate(1);
        assert_eq!(or_built_in(store).len(), 1);
    }
}
