//! The response for a static page or file, with content negotiation.

use http::StatusCode;

use super::Response;
use crate::codec::http::FieldBlock;
use crate::web::{Asset, Pages};

impl Response {
    /// Like [`Response::asset`] for one of `pages`, with the gzip variant if the request accepts it.
    pub(crate) fn page(pages: &Pages, asset: &Asset, headers: &FieldBlock) -> Response {
        let gzip = pages.gzip_variant(asset, headers);
        let mut response = Response::asset(gzip.unwrap_or(asset), headers);
        response.fields.push(("Vary", "Accept-Encoding".into()));
        if gzip.is_some() && response.status == StatusCode::OK {
            response.fields.push(("Content-Encoding", "gzip".into()));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::*;
    use crate::web::{Page, PageContext};

    fn pages(readme: Option<String>) -> Pages {
        Pages::new(&PageContext {
            tls: false,
            domain: "relay.example".to_owned(),
            public_port: 8080,
            auth: false,
            metrics_need_token: false,
            exposed_without_auth: false,
            browser_only: false,
            readme_markdown: readme,
            version: "1.2.3",
        })
    }

    fn get(pages: &Pages, page: Page, headers: &str) -> Response {
        let headers = FieldBlock::parse(format!("{headers}\r\n").as_bytes()).unwrap();
        Response::page(pages, pages.get(page), &headers)
    }

    fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
        response.fields.iter().find(|(known, _)| *known == name).map(|(_, value)| value.as_ref())
    }

    #[test]
    fn every_page_has_a_gzip_variant_with_the_same_content() {
        let pages = pages(None);
        for page in Page::ALL {
            let plain = get(&pages, page, "");
            let gzip = get(&pages, page, "Accept-Encoding: br\r\naccept-encoding: gzip\r\n");
            let mut decoded = Vec::new();
            GzDecoder::new(&gzip.body[..]).read_to_end(&mut decoded).unwrap();
            assert!(decoded == plain.body && plain.body == pages.get(page).body, "{page:?}");
            assert_eq!([&plain, &gzip].map(|response| header(response, "Content-Encoding")), [None, Some("gzip")]);
            assert_eq!([&plain, &gzip].map(|response| header(response, "Vary")), [Some("Accept-Encoding"); 2]);
            assert_ne!(header(&plain, "ETag"), header(&gzip, "ETag"));
            assert_eq!(header(&plain, "Content-Security-Policy"), header(&gzip, "Content-Security-Policy"));
            assert_eq!(plain.content_type, gzip.content_type);
            let again = get(&pages, page, "Accept-Encoding: gzip\r\n");
            assert_eq!(again.body.as_ptr(), gzip.body.as_ptr(), "{page:?} is compressed only once");
        }
    }

    #[test]
    fn an_etag_validates_only_its_own_variant() {
        let pages = pages(None);
        let variants = ["Accept-Encoding: gzip\r\n", "Accept-Encoding: gzip;q=0\r\n"];
        for cached in variants {
            let etag = header(&get(&pages, Page::Module, cached), "ETag").unwrap().to_owned();
            for requested in variants {
                let response = get(&pages, Page::Module, &format!("{requested}If-None-Match: {etag}\r\n"));
                assert_eq!(response.status == StatusCode::NOT_MODIFIED, cached == requested);
                assert_eq!(header(&response, "Vary"), Some("Accept-Encoding"));
                assert!(cached != requested || header(&response, "Content-Encoding").is_none());
            }
        }
    }

    #[test]
    fn a_page_over_the_size_limit_is_served_uncompressed() {
        let pages = pages(Some("word ".repeat(250_000)));
        let response = get(&pages, Page::Readme, "Accept-Encoding: gzip\r\n");
        assert!(response.body == pages.get(Page::Readme).body && header(&response, "Content-Encoding").is_none());
    }
}
