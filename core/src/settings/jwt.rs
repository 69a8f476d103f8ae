//! The settings for users and namespaces: `WRS_JWT_*` and `WRS_NAMESPACES`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::Secret;
use super::expansion::first_reference;
use super::toml_json::KeyLines;
use super::value::{self, Parsed};
use crate::base::duration;
use crate::base::error_list::ErrorList;
use crate::base::text::shorten;

/// The shortest HS256 secret in bytes (RFC 7518 section 3.2).
pub(crate) const JWT_SECRET_BYTES_MIN: usize = 32;

/// Where `WRS_JWT_KEYS` is loaded from.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum KeySource {
    /// An `http` or `https` URL.
    Url(String),
    /// A file.
    File(PathBuf),
}

#[derive(Clone, Debug)]
pub(crate) struct JwtSettings {
    pub(crate) secret: Option<Secret>,
    pub(crate) old_secret: Option<Secret>,
    pub(crate) keys: Option<KeySource>,
    /// The content of a key file, once the host has read it.
    pub(crate) keys_json: Option<String>,
    pub(crate) issuer: Option<String>,
    pub(crate) audience: Option<String>,
    pub(crate) user_claim: String,
    pub(crate) info_claims: Vec<String>,
    pub(crate) max_ttl: Duration,
    pub(crate) leeway: Duration,
}

impl Default for JwtSettings {
    fn default() -> Self {
        JwtSettings {
            secret: None,
            old_secret: None,
            keys: None,
            keys_json: None,
            issuer: None,
            audience: None,
            user_claim: "sub".to_owned(),
            info_claims: Vec::new(),
            max_ttl: Duration::from_secs(7 * 86_400),
            leeway: Duration::from_secs(5),
        }
    }
}

impl JwtSettings {
    /// Whether the node has a way to verify tokens.
    pub(crate) fn is_enabled(&self) -> bool {
        self.secret.is_some() || self.keys.is_some()
    }
}

/// `WRS_NAMESPACES`. If it is a path, `json` is filled in when the host reads the file.
#[derive(Clone, Default, Debug)]
pub(crate) struct NamespaceSource {
    /// Whether the setting has an error that was reported, so that its namespaces are unknown.
    pub(crate) is_invalid: bool,
    pub(crate) path: Option<PathBuf>,
    pub(crate) json: Option<String>,
    /// Present if `json` was converted from tables of the configuration file.
    pub(super) lines: Option<Arc<KeyLines>>,
}

impl NamespaceSource {
    /// Adds the variable, or the file and line, to each error in the namespaces.
    pub(crate) fn locate(&self, why: &str) -> String {
        ErrorList::map(why, |why| match (&self.lines, &self.path) {
            (Some(lines), _) => lines.locate("namespaces", why),
            (None, Some(path)) => format!("WRS_NAMESPACES={path:?}: {why}"),
            (None, None) => format!("WRS_NAMESPACES: {why}"),
        })
    }

    /// A warning if the namespaces were written in JSON and refer to a variable. In tables, such a text was escaped on purpose.
    pub(crate) fn unexpanded_variable(&self, json: &str) -> Option<String> {
        if self.lines.is_some() {
            return None;
        }
        let name = shorten(first_reference(json)?);
        Some(format!("${{{name}}} is taken as text; wrs expands variables only in the configuration file"))
    }
}

pub(super) fn secret(text: &str) -> Parsed<Option<Secret>> {
    super::reference::refuse(text)?;
    if text.len() < JWT_SECRET_BYTES_MIN {
        return Err(format!("must be at least {JWT_SECRET_BYTES_MIN} bytes; generate one with: openssl rand -hex 32"));
    }
    value::secret(text).map_err(|why| match text.contains("-----BEGIN ") {
        true => {
            "is a PEM key, not a shared secret; put the public key in a file and set WRS_JWT_KEYS to its path".into()
        }
        false => why,
    })
}

pub(super) fn key_source(text: &str) -> Parsed<Option<KeySource>> {
    if text.starts_with(['{', '[']) || text.starts_with("-----") {
        return Err("must be the URL or the path of a JWK set or a PEM file, not the keys themselves".to_owned());
    }
    if text.contains("://") {
        let url = value::url_list(text).map_err(|_| "must be an http or https URL, or the path of a file")?;
        return Ok(Some(KeySource::Url(url)));
    }
    Ok(value::path(text)?.map(KeySource::File))
}

pub(super) fn namespaces(text: &str) -> Parsed<NamespaceSource> {
    if text.starts_with(['{', '[']) {
        return Ok(NamespaceSource { json: Some(text.to_owned()), ..NamespaceSource::default() });
    }
    Ok(NamespaceSource { path: value::path(text)?, ..NamespaceSource::default() })
}

pub(super) fn claims(text: &str) -> Parsed<Vec<String>> {
    value::list(text, |claim| Some(claim.to_owned()), "names of claims")
}

pub(super) fn duration(text: &str, min_secs: u64, max_days: u64) -> Parsed<Duration> {
    let millis = duration::within(duration::millis(text), &(min_secs * 1_000..=max_days * 86_400_000));
    millis.map(Duration::from_millis).map_err(|error| {
        let allowed = format!("a duration from {min_secs}s to {max_days}d, such as 30s, 15m or 12h");
        format!("must be {}", error.expected(&allowed))
    })
}
