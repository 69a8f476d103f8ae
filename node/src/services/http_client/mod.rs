//! The node's HTTP/1.1 client. It sends webhook and authorization requests, and downloads key sets.
//!
//! A complete HTTP client would bring redirects, cookies and a second runtime, none of which is wanted here.
//! Invariants: the resolved addresses are checked before anything is sent, the connection goes to one of those
//! addresses, and every request has a timeout.
//!
//! | Module | Job |
//! |---|---|
//! | `sender` | Runs the requests of all shards on one dedicated thread |
//! | `client`, `response` | Send one request, and decode its response |
//! | `pool` | Keeps idle connections |
//! | `connector`, `tunnel` | Open a connection, directly or through a proxy |
//! | `dns` | Resolves host names, and caches their addresses |
//! | `filter` | Decides which addresses a request may reach |

mod client;
mod connector;
mod dns;
mod filter;
mod pool;
mod response;
mod sender;
#[cfg(test)]
mod tests;
mod tunnel;

use std::time::Duration;

use rustls::RootCertStore;
use wrs_client::trusted_roots;
use wrs_core::config::AddressBlock;
use wrs_core::host::{UrlRequest, UrlResponse};
use wrs_core::unstable::webhook::{Callable, Url};

use self::client::Client;
use self::filter::Filter;
pub use self::sender::WebhookSender;

/// Downloads the first `body_max` bytes of a URL that the operator has configured, which may therefore be private. It blocks.
pub(crate) fn download(url: &str, body_max: usize, timeout: Duration) -> Result<Vec<u8>, String> {
    let request = UrlRequest::get(&Url::parse(url).map_err(|why| format!("the URL {why}"))?);
    let allowed = ["0.0.0.0/0", "::/0"].into_iter().filter_map(AddressBlock::parse).collect();
    let roots = if request.is_tls { trusted_roots() } else { RootCertStore::empty() };
    let client = Client::new(Callable { allowed, own_ports: Vec::new() }, roots, body_max);
    match smol::block_on(client.call(&request, Filter::Strict, true, timeout))? {
        UrlResponse { status: 200, body, .. } => Ok(body),
        UrlResponse { status: status @ 300..400, .. } => {
            Err(format!("HTTP status {status}; redirects are not followed"))
        }
        UrlResponse { status, .. } => Err(format!("HTTP status {status}")),
    }
}
