//! The web pages that a node serves: the landing page, the test client, the manual and the OpenAPI page. This crate also has the
//! OpenAPI document and `wrs.js`, the JavaScript client that other sites import. A host passes the result of [`new`] to the core.
//!
//! Each asset is built once, on its first request, and later requests clone a [`Bytes`].
//!
//! Pages load nothing from other hosts. Styles and scripts are inline, and the `Content-Security-Policy` allows them only by hash, so
//! injected text cannot run. `wrs.js` is allowed by hash too, so that the manual's examples work in a browser's developer console. WebKit
//! refuses that import, so the manual sends its readers to the OpenAPI page, which may load the node's own scripts. The pages are built
//! without any token, so none can leak one. All URLs in a page are relative, because a proxy may serve the node below a path prefix.
#![forbid(unsafe_code)]

mod guide;
mod gzip;
mod lazy;
mod manual;
mod openapi;
mod openapi_errors;
mod patterns;
mod screenshots;

use std::sync::Arc;

pub use guide::MARKDOWN_BYTES_MAX;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use swagger_ui_redist::{SwaggerUi, SwaggerUiStaticFile};
use wrs_core::config::Config;
use wrs_core::unstable::settings::VERSION;
use wrs_core::unstable::web::{Asset, Page, Pages, base_urls};

use lazy::LazyAsset;
use screenshots::Screenshots;

const SHELL: &str = include_str!("shell.html");
const BASE_STYLE: &str = include_str!("base.css");
const PLACE_SCRIPT: &str = include_str!("place.js");
const COPY_SCRIPT: &str = include_str!("copy.js");
const SIGN_OUT: &str = include_str!("console/sign_out.html");

const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Browsers must revalidate pages on every use, because they change with the configuration. They are small, so this is cheap.
const CACHE_PAGE: &str = "no-cache";
/// The files below `/docs/` may be cached, because they total 1.6 MB and change only with a release.
const CACHE_FILE: &str = "public, max-age=86400";

/// The facts about a node that its pages depend on.
#[derive(Clone, Debug)]
struct PageContext {
    /// Whether links and examples use `https` and `wss` (`WRS_PUBLIC_SSL`).
    tls: bool,
    /// The public host name or address of the service (`WRS_DOMAIN`).
    domain: String,
    /// The public port (`WRS_PUBLIC_API_PORT`).
    public_port: u16,
    /// Whether the node requires an API token (`WRS_AUTH`). If so, the test client and the console show the sign-in form.
    auth: bool,
    /// Whether `/metrics` needs the API token. If so, the landing page requests it only after the sign-in.
    metrics_need_token: bool,
    /// Whether the node listens on a non-loopback address without `WRS_AUTH`. If so, the landing page shows a warning.
    exposed_without_auth: bool,
    /// Whether channels can be created and deleted from a browser's address bar (`WRS_BROWSER_ONLY`).
    browser_only: bool,
    /// Markdown that replaces the built-in guide (`WRS_README_PATH`).
    readme_markdown: Option<String>,
    /// The version of the program.
    version: &'static str,
}

impl PageContext {
    fn bases(&self) -> (String, String) {
        base_urls(self.tls, &self.domain, self.public_port)
    }
}

/// Prepares the pages of a node that listens on `port`, for [`Boot::new`](wrs_core::boot::Boot::new).
///
/// `readme` is Markdown that replaces the manual, such as the content of `WRS_README_PATH`.
pub fn new(config: &Config, port: u16, readme: Option<String>) -> Arc<dyn Pages> {
    Arc::new(Site::new(&PageContext {
        tls: config.public_ssl,
        domain: config.domain.clone(),
        public_port: config.public_api_port.unwrap_or(port),
        auth: config.auth.is_some(),
        metrics_need_token: config.auth.as_ref().is_some_and(|auth| auth.rules.guards("GET", "/metrics")),
        exposed_without_auth: config.is_open(),
        browser_only: config.browser_only,
        readme_markdown: readme,
        version: VERSION,
    }))
}

/// All pages and files of a node.
#[derive(Debug)]
struct Site {
    context: PageContext,
    /// In the order of [`Page::ALL`].
    pages: [LazyAsset; Page::ALL.len()],
    docs_style: LazyAsset,
    docs_script: LazyAsset,
    screenshots: Screenshots,
}

impl Site {
    fn new(context: &PageContext) -> Self {
        let (pages, docs_style, docs_script, screenshots) = Default::default();
        let site = Site { context: context.clone(), pages, docs_style, docs_script, screenshots };
        // A custom guide can be expensive to render, so render it now instead of blocking a shard later.
        if context.readme_markdown.is_some() {
            site.gzip_of(site.get(Page::Readme));
        }
        site
    }
}

impl Pages for Site {
    fn get(&self, page: Page) -> &Asset {
        let Site { context, pages: [at_root, at_client, at_readme, at_docs, at_openapi, at_module], .. } = self;
        match page {
            Page::Landing => at_root.get(|| landing(context)),
            Page::Client => at_client.get(|| client(context)),
            Page::Readme => at_readme.get(|| readme(context)),
            Page::Docs => at_docs.get(|| docs(context)),
            Page::OpenApi => at_openapi.get(|| Asset::new(JSON, openapi::document(context.version), CACHE_PAGE, None)),
            Page::Module => at_module.get(|| module(context)),
        }
    }

    fn docs_asset(&self, name: &str) -> Option<&Asset> {
        match name {
            "swagger-ui.css" => Some(self.docs_style.get(|| file("text/css; charset=utf-8", SwaggerUiStaticFile::Css))),
            "swagger-ui-bundle.js" => Some(self.docs_script.get(|| file(SCRIPT, SwaggerUiStaticFile::Js))),
            _ => self.screenshots.get(name),
        }
    }

    fn gzip_of(&self, asset: &Asset) -> Option<&Asset> {
        self.pages.iter().chain([&self.docs_style, &self.docs_script]).find_map(|known| known.gzip_of(asset))
    }
}

/// The form that asks for the API token. The console and the test client share it, and the token that it stores.
fn sign_in(title: &str, purpose: &str) -> String {
    fill(include_str!("console/sign_in.html"), &[("title", title), ("purpose", purpose)])
}

fn landing(context: &PageContext) -> Asset {
    let (http, ws) = context.bases();
    let browser_only = if context.browser_only { include_str!("landing_browser_only.html") } else { "" };
    let (sign_in, sign_out) = match context.auth {
        true => (sign_in("Sign in to the console", "See live charts, channels, connections and refusals."), SIGN_OUT),
        false => Default::default(),
    };
    let main = include_str!("landing.html")
        .replace("{{console}}", include_str!("console/console.html"))
        .replace("{{sign in}}", &sign_in)
        .replace("{{sign out}}", sign_out)
        .replace("{{browser_only}}", browser_only)
        .replace("{{pattern count}}", &patterns::count())
        .replace("{{pattern panels}}", &patterns::panels());
    // Typical rules require authentication at least for creating and deleting channels. Otherwise the header is harmless.
    let header = "\n  -H \"Authorization: Bearer $WRS_AUTH_TOKEN\"";
    let (creation, deletion) =
        if context.auth { (format!("{header} \\"), format!(" \\{header}")) } else { Default::default() };
    let main = fill(
        &main,
        &[
            ("http", &http),
            ("ws", &ws),
            ("version", context.version),
            ("authorization", &creation),
            ("deletion", &deletion),
            ("metrics access", if context.metrics_need_token { "token" } else { "public" }),
            (
                "token note",
                if context.auth { " On this server, first set WRS_AUTH_TOKEN to the API token." } else { "" },
            ),
        ],
    );
    Sheet {
        title: "wrs, a real-time message relay",
        class: "landing",
        style: &[BASE_STYLE, include_str!("landing.css"), include_str!("console/console.css")],
        main: &main,
        script: &[COPY_SCRIPT, include_str!("landing.js"), include_str!("console.min.js")],
        policy: Policy::Strict,
    }
    .assemble(context)
}

fn client(context: &PageContext) -> Asset {
    let session = context.auth.then(|| {
        let form = sign_in("Sign in to manage channels", "You can join a channel without signing in.");
        Template(include_str!("client_session.html")).with(&[("sign in", &form), ("sign out", SIGN_OUT)])
    });
    let main = Template(include_str!("client.html"))
        .with(&[("session", &session.unwrap_or_default()), ("pattern options", &patterns::options())]);
    Sheet {
        title: "Test client · wrs",
        class: "tester",
        style: &[BASE_STYLE, include_str!("client.css")],
        main: &main,
        script: &[
            COPY_SCRIPT,
            include_str!("session.min.js"),
            &patterns::table(),
            include_str!("client_wire.js"),
            include_str!("client_ways.js"),
            include_str!("client_card.js"),
            include_str!("client_kept.js"),
            include_str!("client_presence.js"),
            include_str!("client.js"),
        ],
        policy: Policy::Strict,
    }
    .assemble(context)
}

fn readme(context: &PageContext) -> Asset {
    let (http, ws, guide) = match &context.readme_markdown {
        Some(markdown) => (String::new(), String::new(), guide::render(markdown)),
        None => {
            let (http, ws) = context.bases();
            let manual = manual::render(&http, &ws);
            (http, ws, manual)
        }
    };
    let main = Template(include_str!("guide.html")).with(&[
        ("http", &escape(&http)),
        ("ws", &escape(&ws)),
        ("contents", &guide.contents),
        ("text", &guide.text),
    ]);
    Sheet {
        title: "Manual · wrs",
        class: "guide",
        style: &[BASE_STYLE, include_str!("guide.css")],
        main: &main,
        script: &[
            COPY_SCRIPT,
            include_str!("guide_highlight.js"),
            include_str!("guide_search.js"),
            include_str!("guide.js"),
        ],
        policy: Policy::Strict,
    }
    .assemble(context)
}

fn docs(context: &PageContext) -> Asset {
    Sheet {
        title: "OpenAPI · wrs",
        class: "docs",
        style: &[BASE_STYLE, include_str!("docs.css")],
        main: include_str!("docs.html"),
        script: &[include_str!("docs.js")],
        policy: Policy::Docs,
    }
    .assemble(context)
}

/// Loads a file of the OpenAPI page from the Swagger UI crate.
fn file(content_type: &'static str, which: SwaggerUiStaticFile) -> Asset {
    let body = SwaggerUi::static_files().iter().find(|(name, _)| *name == which).map_or(&[][..], |(_, body)| body);
    Asset::new(content_type, Bytes::from_static(body), CACHE_FILE, None)
}

/// The JavaScript client, minified by `clients/js/build.mjs`.
fn module(context: &PageContext) -> Asset {
    Asset::new(SCRIPT, Bytes::from(module_text(context)), CACHE_PAGE, None)
}

fn module_text(context: &PageContext) -> String {
    format!("// wrs {}, MIT OR Apache-2.0\n{}", context.version, include_str!("wrs.min.js"))
}

/// An import map that gives `import()` the digest of `wrs.js`, which the policy can then allow by hash. `'self'` would also allow
/// JSONP responses, and a URL cannot be listed because a proxy's path is unknown. The second entry is for a page whose address
/// has a trailing slash.
fn import_map(module: &str) -> String {
    let digest = digest(module);
    format!(r#"{{"integrity":{{"./wrs.js":"{digest}","../wrs.js":"{digest}"}}}}"#)
}

/// What a page may load.
#[derive(Clone, Copy)]
enum Policy {
    /// Only its inline content, `wrs.js`, and requests to its own node.
    Strict,
    /// The files below `/docs/` too.
    Docs,
}

/// One HTML page before it is assembled.
struct Sheet<'a> {
    title: &'a str,
    class: &'a str,
    style: &'a [&'a str],
    /// HTML in which all values from the configuration are already escaped.
    main: &'a str,
    script: &'a [&'a str],
    policy: Policy,
}

impl Sheet<'_> {
    fn assemble(&self, context: &PageContext) -> Asset {
        let style = self.style.concat();
        let script = [PLACE_SCRIPT, &self.script.concat()].concat();
        let warned = context.exposed_without_auth && self.class == "landing";
        let warning = if warned { include_str!("warning.html") } else { "" };
        let mut shell = SHELL.replace("{{warning}}", warning);
        for class in ["landing", "tester", "guide", "docs"] {
            let mark = if class == self.class { " aria-current=\"page\"" } else { "" };
            shell = shell.replace(&format!(" aria-current-{class}"), mark);
        }
        let shell = fill(&shell, &[("title", self.title), ("class", self.class), ("version", context.version)]);
        // Insert the content last, so that none of its text is mistaken for a placeholder.
        let module = module_text(context);
        let imports = import_map(&module);
        let html = Template(&shell).with(&[
            ("imports", &imports),
            ("style", &style),
            ("main", self.main),
            ("script", &script),
        ]);
        Asset::new(HTML, Bytes::from(html), CACHE_PAGE, Some(self.policy.header(&style, [&script, &imports, &module])))
    }
}

impl Policy {
    /// The `Content-Security-Policy` of a page with this inline style and these scripts (CSP 3, section 2.3.1: hash sources).
    fn header(self, style: &str, scripts: [&str; 3]) -> String {
        let script = scripts.map(hash_source).join(" ");
        let style = hash_source(style);
        let files = match self {
            Policy::Strict => "",
            Policy::Docs => "'self' ",
        };
        format!(
            "default-src 'none'; script-src {files}{script}; style-src {files}{style}; img-src 'self' data:; connect-src 'self'; \
             base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
        )
    }
}

fn hash_source(text: &str) -> String {
    format!("'{}'", digest(text))
}

fn digest(text: &str) -> String {
    format!("sha256-{}", STANDARD.encode(Sha256::digest(text.as_bytes())))
}

/// HTML with placeholders of the form `{{name}}`. A placeholder without a value is left unchanged.
struct Template<'a>(&'a str);

impl Template<'_> {
    /// Replaces the placeholders in a single pass, so inserted values are never searched for placeholders.
    fn with(&self, values: &[(&str, &str)]) -> String {
        let mut out = String::with_capacity(self.0.len() + values.iter().map(|(_, value)| value.len()).sum::<usize>());
        let mut rest = self.0;
        while let Some((before, after)) = rest.split_once("{{") {
            out.push_str(before);
            let filled = after.split_once("}}").and_then(|(name, after)| {
                values.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value, after))
            });
            match filled {
                Some((value, after)) => {
                    out.push_str(value);
                    rest = after;
                }
                None => {
                    out.push_str("{{");
                    rest = after;
                }
            }
        }
        out.push_str(rest);
        out
    }
}

/// Replaces the placeholders in `template` with escaped values, so that no value can inject markup.
fn fill(template: &str, values: &[(&str, &str)]) -> String {
    let escaped: Vec<(&str, String)> = values.iter().map(|(name, value)| (*name, escape(value))).collect();
    let values: Vec<(&str, &str)> = escaped.iter().map(|(name, value)| (*name, value.as_str())).collect();
    Template(template).with(&values)
}

/// Escapes text for use in HTML content or in a quoted attribute.
fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            other => out.push(other),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::*;

    fn context() -> PageContext {
        PageContext {
            tls: false,
            domain: "relay.example".to_owned(),
            public_port: 8080,
            auth: false,
            metrics_need_token: false,
            exposed_without_auth: false,
            browser_only: false,
            readme_markdown: None,
            version: "1.2.3",
        }
    }

    fn text(context: &PageContext, page: Page) -> String {
        String::from_utf8(Site::new(context).get(page).body.to_vec()).unwrap()
    }

    fn between<'a>(text: &'a str, from: &str, to: &str) -> &'a str {
        text.split_once(from).unwrap().1.split_once(to).unwrap().0
    }

    /// A page without the manual's code blocks, which belong to the reader's application.
    fn without_examples(html: &str) -> String {
        let mut parts = html.split("<pre tabindex=\"0\"><code data-language=");
        let first = parts.next().unwrap();
        std::iter::once(first).chain(parts.map(|part| part.split_once("</pre>").unwrap().1)).collect()
    }

    #[test]
    fn the_policy_allows_only_the_inline_style_and_script_of_the_page() {
        let pages = Site::new(&context());
        for page in [Page::Landing, Page::Client, Page::Readme, Page::Docs] {
            let asset = pages.get(page);
            let html = std::str::from_utf8(&asset.body).unwrap();
            let csp = asset.csp.as_deref().unwrap();
            assert!(csp.starts_with("default-src 'none'; script-src "), "{csp}");
            assert!(csp.contains(&hash_source(between(html, "<script type=\"module\">", "</script>"))), "{page:?}");
            assert!(csp.contains(&hash_source(between(html, "<style>", "</style>"))), "{page:?}");
            let (imports, module) =
                (between(html, "<script type=\"importmap\">", "</script>"), text(&context(), Page::Module));
            assert!(csp.contains(&hash_source(imports)) && csp.contains(&hash_source(&module)), "{page:?}");
            assert!(imports.contains(&digest(&module)), "{page:?}");
            assert!(!csp.contains("unsafe"), "{csp}");
            if page != Page::Docs {
                assert!(!between(csp, "script-src", ";").contains("'self'"), "{csp}");
                assert_eq!(html.matches("<script").count(), 2, "{page:?}");
            }
            assert_eq!(html.matches("<style").count(), 1, "{page:?}");
            let markup = without_examples(html);
            assert!(!markup.contains(" style=") && !markup.contains(" onclick="), "{page:?}: the policy forbids it");
        }
    }

    #[test]
    fn no_page_names_another_host_to_load_from() {
        let pages = Site::new(&context());
        for page in [Page::Landing, Page::Client, Page::Readme, Page::Docs] {
            // The manual links to other sites, which loads nothing.
            let link = if page == Page::Readme { "<a " } else { "<a href=\"https://" };
            let html = std::str::from_utf8(&pages.get(page).body).unwrap().replace("<a href=\"https://", link);
            for what in ["src=\"http", "href=\"http", "src=\"//", "href=\"//", "@import", "url("] {
                assert!(!html.contains(what), "{page:?} has {what}");
            }
        }
    }

    #[test]
    fn every_address_in_a_page_is_relative() {
        let pages = Site::new(&PageContext { browser_only: true, ..context() });
        for page in Page::ALL {
            let text = without_examples(std::str::from_utf8(&pages.get(page).body).unwrap());
            for what in [
                "href=\"/",
                "src=\"/",
                "fetch('/",
                "fetch(`/",
                "= `/",
                "'/channels",
                "location.origin",
                "](/",
                "\"url\": \"/",
            ] {
                assert!(!text.contains(what), "{page:?} has {what}");
            }
        }
    }

    #[test]
    fn every_placeholder_is_filled_and_the_current_page_is_marked() {
        let pages = Site::new(&context());
        for page in [Page::Landing, Page::Client, Page::Readme, Page::Docs] {
            let html = std::str::from_utf8(&pages.get(page).body).unwrap();
            assert!(!without_examples(html).contains("{{"), "{page:?}");
            let here = if page == Page::Landing { "./" } else { page.path().trim_start_matches('/') };
            assert!(html.contains(&format!("<a href=\"{here}\" aria-current=\"page\">")), "{page:?}");
            assert_eq!(html.matches("aria-current=\"page\"").count(), 1, "{page:?}");
            assert!(html.contains("1.2.3"));
        }
    }

    #[test]
    fn examples_use_the_public_address_of_the_service() {
        let mut context = context();
        assert!(text(&context, Page::Landing).contains("ws://relay.example:8080</span>/channels/ID/connect"));
        assert!(text(&context, Page::Readme).contains("http://relay.example:8080/channels"));
        context.tls = true;
        assert!(text(&context, Page::Landing).contains("https://relay.example:8080</span>/channels"));
        context.public_port = 443;
        let guide = text(&context, Page::Readme);
        assert!(guide.contains("wss://relay.example/channels/") && !guide.contains("relay.example:8080"));
        context.domain = "2001:db8::1".to_owned();
        assert!(text(&context, Page::Landing).contains("https://[2001:db8::1]</span>/channels"));
    }

    #[test]
    fn a_node_open_to_everyone_says_so_on_its_landing_page() {
        let mut context = context();
        assert!(!text(&context, Page::Landing).contains("class=\"warning\""));
        context.exposed_without_auth = true;
        assert!(text(&context, Page::Landing).contains("class=\"warning\""));
    }

    #[test]
    fn the_sign_in_and_the_address_bar_appear_only_where_they_are_useful() {
        let mut context = context();
        assert!(!text(&context, Page::Client).contains("id=\"sign-in\""));
        assert!(!text(&context, Page::Landing).contains("/channels/create"));
        context.auth = true;
        context.browser_only = true;
        assert!(text(&context, Page::Client).contains("id=\"sign-in\""));
        assert!(text(&context, Page::Landing).contains("/channels/create"));
    }

    #[test]
    fn configuration_adds_no_markup_and_is_not_searched_for_placeholders() {
        let mut context = context();
        context.domain = "<script>x</script>{{version}}\"'".to_owned();
        let html = text(&context, Page::Landing);
        assert_eq!(html.matches("<script").count(), 2);
        assert!(html.contains("&lt;script&gt;x&lt;/script&gt;{{version}}&quot;&#39;"));
        assert_eq!(text(&context, Page::Readme).matches("<script").count(), 2);
    }

    #[test]
    fn an_operators_own_guide_is_shown_as_written_without_its_html() {
        let mut context = context();
        context.readme_markdown =
            Some("# Ours\n\n## {{text}}\n\nhttp://127.0.0.1:8080 {{script}} <script>alert(1)</script>".to_owned());
        let html = text(&context, Page::Readme);
        assert!(html.contains("<h1 id=\"ours\">Ours</h1>") && html.contains("http://127.0.0.1:8080 {{script}}"));
        assert!(html.contains("<a href=\"#text\">{{text}}</a>"));
        assert_eq!(html.matches("<script").count(), 2);
    }

    #[test]
    fn the_openapi_page_finds_its_files_and_nothing_else() {
        let pages = Site::new(&context());
        let html = std::str::from_utf8(&pages.get(Page::Docs).body).unwrap();
        for name in ["swagger-ui.css", "swagger-ui-bundle.js"] {
            assert!(html.contains(&format!("`docs/{name}${{query}}`")), "{name}");
            assert!(pages.docs_asset(name).unwrap().body.len() > 100_000, "{name}");
        }
        for name in ["", "index.html", "../openapi.json", "swagger-ui.css/", "Swagger-UI.css"] {
            assert!(pages.docs_asset(name).is_none(), "{name:?}");
        }
    }

    #[test]
    fn every_response_has_a_content_type_and_forbids_sniffing() {
        let pages = Site::new(&context());
        for page in Page::ALL {
            let headers: Vec<_> = pages.get(page).headers().collect();
            assert!(headers.contains(&("X-Content-Type-Options", "nosniff")), "{page:?}");
            assert!(headers.contains(&("Referrer-Policy", "no-referrer")), "{page:?}");
            let html = !matches!(page, Page::OpenApi | Page::Module);
            let other = if page == Page::OpenApi { JSON } else { SCRIPT };
            assert_eq!(pages.get(page).content_type, if html { HTML } else { other });
            assert_eq!(html, headers.iter().any(|(name, _)| *name == "Content-Security-Policy"));
            for (name, value) in headers {
                assert!(value.is_ascii() && !value.contains(['\r', '\n']), "{name}: {value}");
            }
        }
    }

    #[test]
    fn comments_of_the_module_are_not_served() {
        let pages = Site::new(&context());
        let body = std::str::from_utf8(&pages.get(Page::Module).body).unwrap();
        assert!(body.starts_with("// wrs ") && body.matches("//").count() == 1 && !body.contains("/*"), "{body}");
    }

    #[test]
    fn a_page_is_built_on_its_first_request_unless_it_is_the_operators() {
        let built = |site: &Site| site.pages.each_ref().map(LazyAsset::is_built);
        let pages = Site::new(&context());
        assert_eq!(built(&pages), [false; 6]);
        pages.get(Page::Module);
        assert_eq!(built(&pages), Page::ALL.map(|page| page == Page::Module));
        let own = Site::new(&PageContext { readme_markdown: Some("# Ours".to_owned()), ..context() });
        assert_eq!(built(&own), Page::ALL.map(|page| page == Page::Readme));
    }

    #[test]
    fn every_page_has_a_gzip_variant_with_the_same_content() {
        let pages = Site::new(&context());
        for page in Page::ALL {
            let plain = pages.get(page);
            let gzip = pages.gzip_of(plain).unwrap();
            let mut decoded = Vec::new();
            GzDecoder::new(&gzip.body[..]).read_to_end(&mut decoded).unwrap();
            assert!(decoded == plain.body, "{page:?}");
            assert_ne!(plain.etag, gzip.etag);
            assert_eq!((&plain.csp, plain.content_type), (&gzip.csp, gzip.content_type));
            let again = pages.gzip_of(pages.get(page)).unwrap();
            assert_eq!(again.body.as_ptr(), gzip.body.as_ptr(), "{page:?} is compressed only once");
        }
    }

    #[test]
    fn a_page_over_the_size_limit_has_no_gzip_variant() {
        let pages = Site::new(&PageContext { readme_markdown: Some("word ".repeat(300_000)), ..context() });
        assert!(pages.gzip_of(pages.get(Page::Readme)).is_none());
    }
}
