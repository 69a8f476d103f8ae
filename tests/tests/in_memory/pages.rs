//! Requests for web pages, on a shard whose host has passed them in and on one without them.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used, clippy::panic)]

use std::sync::Arc;

use wrs_core::action::{Actions, Effect};
use wrs_core::boot::Boot;
use wrs_core::config::Config;
use wrs_core::id::{ConnId, ShardId};
use wrs_core::input::Input;
use wrs_core::shard::Shard;
use wrs_core::time::Time;
use wrs_core::unstable::codec::deflate::Inflate;
use wrs_core::unstable::web::{Page, Pages};
use wrs_tests::kit::client::{Piece, Response, Stream};
use wrs_tests::kit::pages::fixed;

fn real() -> Arc<dyn Pages> {
    wrs_pages::new(&Config::default(), 8080, None)
}

/// The OpenAPI document, as a server sends it.
pub(crate) fn openapi() -> serde_json::Value {
    serde_json::from_slice(&real().get(Page::OpenApi).body).unwrap()
}

fn get(pages: Option<Arc<dyn Pages>>, path: &str, headers: &str) -> Response {
    let config = Arc::new(Config { shards: 1, ..Config::default() });
    let mut shard = Shard::new(ShardId(0), Boot::new(config, [7; 32], 8080, pages));
    let (conn, mut actions) = (ConnId { index: 0, generation: 0 }, Actions::new());
    let mut request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n").into_bytes();
    shard.handle(Time::ZERO, Input::Opened { conn, from: [127, 0, 0, 1].into() }, &mut actions);
    shard.handle(Time::ZERO, Input::Received { conn, bytes: &mut request }, &mut actions);
    let mut sent = Stream::default();
    for effect in actions.drain_effects() {
        if let Effect::Send { bytes, .. } = effect {
            sent.feed(&bytes);
        }
    }
    let Ok(Some(Piece::Response(response))) = sent.next(&mut Inflate::new()) else { panic!("no response for {path}") };
    response
}

#[test]
fn without_pages_the_error_says_how_to_add_them() {
    for path in Page::ALL.map(Page::path).into_iter().chain(["/docs/swagger-ui.css"]) {
        let response = get(None, path, "");
        let detail = String::from_utf8_lossy(&response.body);
        assert_eq!(response.status, 404, "{path}");
        assert!(detail.contains("This server has no web pages") && detail.contains("wrs_pages::new"), "{detail}");
    }
    assert_eq!(get(None, "/healthz", "").status, 200);
}

#[test]
fn gzip_is_sent_if_the_request_accepts_it_and_the_page_has_that_variant() {
    const ACCEPTS: &str = "Accept-Encoding: br\r\naccept-encoding: gzip\r\n";
    for (pages, headers, encoding) in [(real(), ACCEPTS, Some("gzip")), (real(), "", None), (fixed(), ACCEPTS, None)] {
        let response = get(Some(pages.clone()), "/wrs.js", headers);
        let plain = pages.get(Page::Module);
        let expected = if encoding.is_some() { pages.gzip_of(plain).unwrap() } else { plain };
        assert!(response.body == expected.body, "{headers}");
        assert_eq!(response.field("Content-Encoding"), encoding);
        assert_eq!(response.field("Vary"), Some("Accept-Encoding"));
    }
}

#[test]
fn an_etag_validates_only_its_own_variant() {
    let variants = ["Accept-Encoding: gzip\r\n", "Accept-Encoding: gzip;q=0\r\n"];
    for cached in variants {
        let etag = get(Some(real()), "/wrs.js", cached).field("ETag").unwrap().to_owned();
        for requested in variants {
            let response = get(Some(real()), "/wrs.js", &format!("{requested}If-None-Match: {etag}\r\n"));
            assert_eq!(response.status == 304, cached == requested);
            assert_eq!(response.field("Vary"), Some("Accept-Encoding"));
            assert!(cached != requested || response.field("Content-Encoding").is_none());
        }
    }
}
