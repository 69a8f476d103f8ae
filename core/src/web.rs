//! The interface to the web pages. The core routes their requests, and the host supplies their contents from the crate `wrs-pages`.

use std::fmt::Debug;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use sha2::{Digest as _, Sha256};

/// How many bytes of a body's digest form its `ETag`.
const ETAG_BYTES: usize = 12;

/// The security headers that every page gets in addition to its own.
const SECURITY_HEADERS: [(&str, &str); 3] =
    [("X-Content-Type-Options", "nosniff"), ("Referrer-Policy", "no-referrer"), ("X-Frame-Options", "DENY")];

/// The contents of a node's pages, which all its shards share.
///
/// Shards call these methods while they handle an input, so they must not block. The same arguments must always give the same result.
pub trait Pages: Debug + Send + Sync {
    /// Returns a page.
    fn get(&self, page: Page) -> &Asset;

    /// Returns the file at `/docs/{name}`, or `None` if there is no such file.
    fn docs_asset(&self, name: &str) -> Option<&Asset>;

    /// Returns the gzip variant of an asset that another method has returned, if it has one.
    fn gzip_of(&self, asset: &Asset) -> Option<&Asset>;
}

/// A page with a route of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Page {
    /// `GET /`
    Landing,
    /// `GET /client`
    Client,
    /// `GET /readme`
    Readme,
    /// `GET /docs`
    Docs,
    /// `GET /openapi.json`
    OpenApi,
    /// `GET /wrs.js`: the client for pages of any origin.
    Module,
}

impl Page {
    /// Every page, in the order of the routes.
    pub const ALL: [Page; 6] = [Page::Landing, Page::Client, Page::Readme, Page::Docs, Page::OpenApi, Page::Module];

    /// Returns the page's path.
    pub fn path(self) -> &'static str {
        match self {
            Page::Landing => "/",
            Page::Client => "/client",
            Page::Readme => "/readme",
            Page::Docs => "/docs",
            Page::OpenApi => "/openapi.json",
            Page::Module => "/wrs.js",
        }
    }
}

/// A response body and its headers.
#[derive(Clone, Debug)]
pub struct Asset {
    /// The `Content-Type`.
    pub content_type: &'static str,
    /// The body, which clones share.
    pub body: Bytes,
    /// The `Cache-Control`.
    pub cache_control: &'static str,
    /// The `Content-Security-Policy`, on HTML only.
    pub csp: Option<String>,
    /// The `ETag`, derived from the body.
    pub etag: String,
}

impl Asset {
    /// Creates an asset, and computes its `ETag`.
    pub fn new(content_type: &'static str, body: Bytes, cache_control: &'static str, csp: Option<String>) -> Self {
        let etag =
            format!("\"{}\"", URL_SAFE_NO_PAD.encode(Sha256::digest(&body).get(..ETAG_BYTES).unwrap_or_default()));
        Asset { content_type, body, cache_control, csp, etag }
    }

    /// The headers of a 200 response with this body, except for `Content-Type`, `Content-Length` and those that depend on the request.
    pub fn headers(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [("Cache-Control", self.cache_control), ("ETag", &self.etag)]
            .into_iter()
            .chain(self.csp.as_deref().map(|csp| ("Content-Security-Policy", csp)))
            .chain(SECURITY_HEADERS)
    }
}

/// Returns the service's base URLs for HTTP and for WebSockets. The port is omitted if it is the scheme's default.
pub fn base_urls(tls: bool, domain: &str, port: u16) -> (String, String) {
    let (http, ws, implied) = if tls { ("https", "wss", 443) } else { ("http", "ws", 80) };
    let host = if domain.contains(':') && !domain.starts_with('[') { format!("[{domain}]") } else { domain.to_owned() };
    let authority = if port == implied { host } else { format!("{host}:{port}") };
    (format!("{http}://{authority}"), format!("{ws}://{authority}"))
}
