//! The table of contents of the manual.
//!
//! The Markdown files in this directory are the only source of the manual: people read them in the repository, and the
//! server renders them at `/readme`. The directory is a crate so that `wrs-core` can be packaged without a copy of them.

/// A group of pages in the navigation.
#[derive(Debug)]
#[non_exhaustive]
pub struct Section {
    /// The heading in the navigation.
    pub title: &'static str,
    /// The pages in reading order.
    pub pages: &'static [Page],
}

/// One Markdown file.
#[derive(Debug)]
#[non_exhaustive]
pub struct Page {
    /// The file name without `.md`.
    pub name: &'static str,
    /// The contents. The first line is the title, as a level-one heading.
    pub markdown: &'static str,
    /// Whether the examples start a server of their own. If not, they should address the server that shows the page.
    pub starts_server: bool,
}

macro_rules! page {
    ($name:literal) => {
        page!($name, starts_server: false)
    };
    ($name:literal, starts_server: $starts_server:literal) => {
        Page { name: $name, markdown: include_str!(concat!($name, ".md")), starts_server: $starts_server }
    };
}

/// Every page of the manual. The first one is the entry page.
pub static SECTIONS: &[Section] = &[
    Section {
        title: "Getting started",
        pages: &[
            page!("quickstart"),
            page!("install", starts_server: true),
            page!("examples", starts_server: true),
            page!("chat", starts_server: true),
            page!("backend", starts_server: true),
        ],
    },
    Section {
        title: "Concepts",
        pages: &[
            page!("channels"),
            page!("namespaces"),
            page!("patterns"),
            page!("history"),
            page!("closing"),
            page!("queues", starts_server: true),
            page!("presence"),
            page!("reconnect"),
            page!("guarantees"),
            page!("access"),
            page!("users", starts_server: true),
            page!("providers"),
        ],
    },
    Section {
        title: "API",
        pages: &[
            page!("api"),
            page!("websocket"),
            page!("connect"),
            page!("publish"),
            page!("subscribe"),
            page!("webhooks"),
            page!("errors"),
        ],
    },
    Section {
        title: "Other protocols",
        pages: &[
            page!("protocols", starts_server: true),
            page!("http2", starts_server: true),
            page!("grpc", starts_server: true),
            page!("tcp", starts_server: true),
            page!("tunnels", starts_server: true),
            page!("sockjs", starts_server: true),
            page!("socketcluster", starts_server: true),
            page!("axon", starts_server: true),
        ],
    },
    Section { title: "Clients", pages: &[page!("javascript"), page!("clients"), page!("commands"), page!("pusher")] },
    Section {
        title: "Operations",
        pages: &[
            page!("configuration", starts_server: true),
            page!("settings", starts_server: true),
            page!("limits"),
            page!("sizing"),
            page!("durability", starts_server: true),
            page!("persistence", starts_server: true),
            page!("cluster", starts_server: true),
            page!("cluster-operations"),
            page!("recovery"),
            page!("bridge", starts_server: true),
            page!("monitoring"),
            page!("troubleshooting"),
            page!("console"),
            page!("proxies", starts_server: true),
            page!("service", starts_server: true),
            page!("container", starts_server: true),
            page!("kubernetes", starts_server: true),
            page!("glommio", starts_server: true),
            page!("performance", starts_server: true),
        ],
    },
    Section { title: "Library", pages: &[page!("embedding", starts_server: true)] },
];
