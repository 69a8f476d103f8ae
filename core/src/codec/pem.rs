//! Reads certificates and keys from PEM files.
//!
//! One damaged block fails the whole file. If it were skipped, a chain could lose an intermediate certificate, and only some
//! clients would trust the rest. Byte order marks, any line endings, indentation, and files concatenated without a newline are
//! tolerated. Errors never show the content of a block.

use std::fmt;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::server::ParsedCertificate;

use crate::base::text::{self, NotText};

/// Why a PEM file cannot be used. `Display` gives the rest of a sentence that starts with the file's name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PemFault {
    /// The file is not text. Usually it is DER.
    NotText(NotText),
    /// There is no block of the wanted kind.
    Missing {
        /// The kind of block that was expected.
        what: &'static str,
    },
    /// A block lacks its BEGIN or END line.
    Cut {
        /// The number of the block, starting at 1.
        block: usize,
    },
    /// A block's content cannot be decoded, or is truncated.
    Garbled {
        /// The number of the block, starting at 1.
        block: usize,
    },
    /// A block has a related but wrong kind, such as a certificate request.
    Other {
        /// The block's label.
        label: String,
    },
    /// A private key that needs a passphrase.
    Encrypted,
    /// A private key on the curve P-521.
    P521,
    /// A private key of another unsupported type.
    UnknownKey,
    /// A certificate of X.509 version 1.
    Version1,
}

impl fmt::Display for PemFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PemFault::NotText(why) => write!(f, "is {why}; PEM is needed, not DER or PKCS #12"),
            PemFault::Missing { what } => write!(f, "contains no PEM {what}"),
            PemFault::Cut { block } => write!(f, "is truncated: PEM block {block} has no BEGIN or END line"),
            PemFault::Garbled { block } => write!(f, "is damaged: PEM block {block} cannot be decoded"),
            PemFault::Other { label } => write!(f, "contains a {label} instead of a CERTIFICATE"),
            PemFault::Encrypted => {
                f.write_str("is encrypted with a passphrase; decrypt it with: openssl pkey -in KEY -out FILE")
            }
            PemFault::P521 => f.write_str("uses the unsupported curve P-521; use P-256 or P-384"),
            PemFault::UnknownKey => {
                f.write_str("has an unsupported type; use RSA (2048 to 8192 bits), ECDSA (P-256 or P-384) or Ed25519")
            }
            PemFault::Version1 => f.write_str(
                "uses X.509 version 1, which TLS clients reject; create a version 3 certificate, for example with \
                openssl req -x509",
            ),
        }
    }
}

impl std::error::Error for PemFault {}

/// Returns all certificates in a file, in order. Keys are skipped, and a file without a certificate is an error.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemFault> {
    let text = text::decode(pem).map_err(PemFault::NotText)?;
    let mut certificates = Vec::new();
    for block in blocks(&text)? {
        match block.label {
            "CERTIFICATE" | "X509 CERTIFICATE" => {
                let certificate = CertificateDer::from_pem_slice(&block.pem("CERTIFICATE"));
                let whole = certificate.ok().filter(|certificate| is_whole(certificate));
                certificates.push(whole.ok_or(PemFault::Garbled { block: block.number })?);
            }
            label if label.contains("CERTIFICATE") || label == "PKCS7" => {
                return Err(PemFault::Other { label: text::shorten(label) });
            }
            _ => {}
        }
    }
    if certificates.is_empty() { Err(PemFault::Missing { what: "certificate" }) } else { Ok(certificates) }
}

/// Returns the first private key of a file. Everything else is skipped.
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, PemFault> {
    let text = text::decode(pem).map_err(PemFault::NotText)?;
    let blocks = blocks(&text)?;
    let block = blocks.iter().find(|block| block.label.ends_with("PRIVATE KEY"));
    let block = block.ok_or(PemFault::Missing { what: "private key" })?;
    // Older tools mark an encrypted key with the header `Proc-Type: 4,ENCRYPTED`.
    if block.label.starts_with("ENCRYPTED") || block.body.contains("ENCRYPTED") {
        return Err(PemFault::Encrypted);
    }
    PrivateKeyDer::from_pem_slice(&block.pem(block.label)).map_err(|_| PemFault::Garbled { block: block.number })
}

/// The parts of a `SubjectPublicKeyInfo` (RFC 5280 section 4.1).
#[derive(Debug)]
pub(crate) struct PublicKeyInfo {
    /// The content of the algorithm identifier, as in [`alg_id`].
    pub(crate) algorithm: Vec<u8>,
    pub(crate) key: Vec<u8>,
}

impl PublicKeyInfo {
    fn parse(der: &[u8]) -> Option<Self> {
        let (algorithm, rest) = split(content(der)?)?;
        // A bit string starts with the number of its unused bits.
        let key = content(rest)?.strip_prefix(&[0])?;
        Some(PublicKeyInfo { algorithm: algorithm.to_vec(), key: key.to_vec() })
    }
}

/// Returns the public keys of a file, including those of its certificates. Any other block is an error, which is the rest of a
/// sentence like a [`PemFault`].
pub(crate) fn public_keys(text: &str) -> Result<Vec<PublicKeyInfo>, String> {
    let read = |block: &Block| {
        let der = SubjectPublicKeyInfoDer::from_pem_slice(&block.pem("PUBLIC KEY")).ok().filter(|der| is_whole(der));
        let key = match block.label {
            "PUBLIC KEY" => der.and_then(|der| PublicKeyInfo::parse(&der)),
            "RSA PUBLIC KEY" => {
                der.map(|der| PublicKeyInfo { algorithm: alg_id::RSA_ENCRYPTION.as_ref().to_vec(), key: der.to_vec() })
            }
            "CERTIFICATE" => match der.map(|der| CertificateDer::from(der.to_vec())) {
                Some(certificate) if is_version_1(&certificate) => {
                    return Err("contains a certificate of X.509 version 1; extract its key with: openssl x509 -in \
                                CERTIFICATE -pubkey -noout"
                        .to_owned());
                }
                certificate => certificate.and_then(|certificate| {
                    PublicKeyInfo::parse(&ParsedCertificate::try_from(&certificate).ok()?.subject_public_key_info())
                }),
            },
            label if label.ends_with("PRIVATE KEY") || label == "EC PARAMETERS" => {
                return Err("contains a private key; extract the public key with: openssl pkey -in KEY -pubout".into());
            }
            label => return Err(format!("contains a {} instead of a PUBLIC KEY", text::shorten(label))),
        };
        key.ok_or_else(|| PemFault::Garbled { block: block.number }.to_string())
    };
    blocks(text).map_err(|why| why.to_string())?.iter().map(read).collect()
}

/// Explains why a well-formed private key is unsupported.
pub fn unusable(key: &PrivateKeyDer<'_>) -> PemFault {
    /// The curve's OID in DER: 1.3.132.0.35 (RFC 5480 section 2.1.1.1).
    const P521: [u8; 7] = [0x06, 0x05, 0x2B, 0x81, 0x04, 0x00, 0x23];
    let names_p521 = key.secret_der().windows(P521.len()).any(|bytes| bytes == P521);
    if names_p521 { PemFault::P521 } else { PemFault::UnknownKey }
}

/// Whether a certificate uses X.509 version 1. Only later versions start with a version field (RFC 5280 section 4.1).
pub fn is_version_1(certificate: &CertificateDer<'_>) -> bool {
    const VERSION: u8 = 0xA0;
    let signed = content(certificate).and_then(content);
    signed.and_then(<[u8]>::first).is_some_and(|&first| first != VERSION)
}

/// A PEM block: its label, and the text between BEGIN and END.
struct Block<'t> {
    label: &'t str,
    body: &'t str,
    /// The position in the file, starting at 1.
    number: usize,
}

impl Block<'_> {
    /// Re-encodes the block with this label and without extra whitespace, for a strict parser.
    fn pem(&self, label: &str) -> Vec<u8> {
        let body: String = self.body.split_whitespace().collect();
        format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n").into_bytes()
    }
}

fn blocks(text: &str) -> Result<Vec<Block<'_>>, PemFault> {
    const BEGIN: &str = "-----BEGIN ";
    const END: &str = "-----END ";
    let mut blocks = Vec::new();
    let mut rest = text;
    loop {
        let number = blocks.len() + 1;
        let cut = || PemFault::Cut { block: number };
        let (between, behind) = rest.split_once(BEGIN).unwrap_or((rest, ""));
        if between.contains(END) {
            return Err(cut());
        }
        if behind.is_empty() {
            return if between.len() == rest.len() { Ok(blocks) } else { Err(cut()) };
        }
        let (label, behind) = behind.split_once("-----").ok_or_else(cut)?;
        let (body, behind) = behind.split_once(&format!("{END}{label}-----")).ok_or_else(cut)?;
        if body.contains("-----") {
            return Err(cut());
        }
        blocks.push(Block { label, body, number });
        rest = behind;
    }
}

/// Whether the bytes are exactly one DER value.
fn is_whole(der: &[u8]) -> bool {
    let end = |content: &[u8]| content.as_ptr_range().end;
    content(der).is_some_and(|content| end(content) == end(der))
}

/// Returns the content of the first DER value without its tag and length (X.690 section 8.1), or `None` if it is truncated.
fn content(der: &[u8]) -> Option<&[u8]> {
    split(der).map(|(content, _)| content)
}

/// Like [`content`], and also returns what follows the value.
pub(crate) fn split(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&length, rest) = der.get(1..)?.split_first()?;
    let (length, rest) = match length {
        0..0x80 => (usize::from(length), rest),
        _ => {
            let (digits, rest) = rest.split_at_checked(usize::from(length & 0x7F))?;
            let length = digits
                .iter()
                .try_fold(0usize, |length, &digit| Some(length.checked_mul(256)?.saturating_add(usize::from(digit))))?;
            (length, rest)
        }
    };
    rest.split_at_checked(length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn made() -> (String, String) {
        let made = rcgen::generate_simple_self_signed(vec!["a.example".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[test]
    fn a_file_reads_the_same_however_it_was_saved() {
        let (one, key) = made();
        let (two, _) = made();
        let chain = format!("{one}{two}");
        let wanted = certificates(chain.as_bytes()).unwrap();
        assert_eq!(wanted.len(), 2);
        let utf16 = |text: &str| [0xFEFF].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for (how, same) in [
            ("a byte-order mark", format!("\u{feff}{chain}").into_bytes()),
            ("UTF-16", utf16(&chain)),
            ("CRLF", chain.replace('\n', "\r\n").into_bytes()),
            ("joined without a line end", format!("{}{two}", one.trim_end()).into_bytes()),
            ("indented", chain.replace('\n', "\n    ").into_bytes()),
            ("with its key and a text", format!("Subject: a\n{key}{chain}\n# end").into_bytes()),
            ("an old label", chain.replace("CERTIFICATE", "X509 CERTIFICATE").into_bytes()),
        ] {
            assert_eq!(certificates(&same), Ok(wanted.clone()), "{how}");
        }
        let wanted = private_key(key.as_bytes()).unwrap();
        for same in [format!("\u{feff}{key}"), key.replace('\n', "\r\n"), format!("{one}{key}")] {
            assert_eq!(private_key(same.as_bytes()), Ok(wanted.clone_key()));
        }
    }

    #[test]
    fn a_file_with_an_unreadable_block_is_refused_entirely() {
        let (one, key) = made();
        let (two, _) = made();
        let lines: Vec<&str> = two.lines().collect();
        let without = |index: usize| {
            let kept = lines.iter().enumerate().filter(|(at, _)| *at != index);
            kept.fold(one.clone(), |text, (_, line)| text + line + "\n")
        };
        for (text, fault) in [
            (without(lines.len() - 1), PemFault::Cut { block: 2 }),
            (without(0), PemFault::Cut { block: 2 }),
            (without(2), PemFault::Garbled { block: 2 }),
            (format!("{one}{}{one}", lines[..3].join("\n")), PemFault::Cut { block: 2 }),
            (one.replacen("MII", "M!I", 1), PemFault::Garbled { block: 1 }),
            (
                one.replace("CERTIFICATE", "CERTIFICATE REQUEST"),
                PemFault::Other { label: "CERTIFICATE REQUEST".into() },
            ),
            (format!("{one}-----BEGIN "), PemFault::Cut { block: 2 }),
            (key.clone(), PemFault::Missing { what: "certificate" }),
            (String::new(), PemFault::Missing { what: "certificate" }),
        ] {
            assert_eq!(certificates(text.as_bytes()), Err(fault), "{text}");
        }
        assert!(matches!(certificates(b"\x30\x82\x01\xff"), Err(PemFault::NotText(_))));
        assert_eq!(private_key(one.as_bytes()), Err(PemFault::Missing { what: "private key" }));
    }

    #[test]
    fn a_key_that_needs_a_passphrase_is_reported_as_such() {
        let (_, key) = made();
        let older = key.replacen("-----\n", "-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\n", 1);
        for locked in [key.replace("PRIVATE", "ENCRYPTED PRIVATE"), older] {
            assert_eq!(private_key(locked.as_bytes()), Err(PemFault::Encrypted));
        }
    }

    #[test]
    fn a_certificate_has_a_version_field_unless_it_is_version_1() {
        let (certificate, _) = made();
        let certificate = certificates(certificate.as_bytes()).unwrap().remove(0);
        assert!(!is_version_1(&certificate));
        // A certificate whose signed part begins with its serial number.
        assert!(is_version_1(&CertificateDer::from(vec![0x30, 5, 0x30, 3, 0x02, 1, 7])));
        assert!(!is_version_1(&CertificateDer::from(vec![0x30])));
    }

    proptest! {
        #[test]
        fn a_file_without_a_certificate_or_key_is_refused(bytes: Vec<u8>, text in "(-----BEGIN |-----END |CERTIFICATE|-----|\n|MIIB|=|:){0,12}") {
            for file in [&bytes, text.as_bytes()] {
                prop_assert!(certificates(file).is_err() && private_key(file).is_err());
            }
            prop_assert!(content(&bytes).is_none_or(|content| content.len() + 2 <= bytes.len()));
        }
    }
}
