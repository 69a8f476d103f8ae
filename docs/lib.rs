//! The table of contents of the manual.
//!
//! The Markdown files in this directory are the only source of the manual: people read them in the repository, and the
//! server renders them at `/readme`. The directory is a crate so that `wrs-pages` can be packaged without a copy of them.
//! For the same reason, `root/` has symbolic links to the pages at the root of the repository, which Cargo packs as files.

mod screenshots;

pub use screenshots::{SCREENSHOTS, Screenshot};

/// The purpose of a page. The navigation lists the parts in this order, and the search prefers the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    /// Pages that a new user reads in order, from the first message to production.
    Learn,
    /// Pages that each complete one task.
    Guides,
    /// Pages that each have all details of one topic.
    Reference,
}

impl Part {
    /// The heading in the navigation.
    pub fn title(self) -> &'static str {
        match self {
            Self::Learn => "Learn",
            Self::Guides => "Guides",
            Self::Reference => "Reference",
        }
    }
}

/// A group of pages in the navigation.
#[derive(Debug)]
#[non_exhaustive]
pub struct Section {
    /// The part that it belongs to. The sections of a part are consecutive.
    pub part: Part,
    /// The heading in the navigation. A part's only section has the title of that part.
    pub title: &'static str,
    /// The pages in reading order.
    pub pages: &'static [Page],
}

/// One Markdown file.
#[derive(Debug)]
#[non_exhaustive]
pub struct Page {
    /// The file name in lower case, without `.md`. It starts with `spec/` for a page of the [`SPECIFICATION`].
    pub name: &'static str,
    /// The file's path from the root of the repository.
    pub path: &'static str,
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
        Page {
            name: $name,
            path: concat!("docs/", $name, ".md"),
            markdown: include_str!(concat!($name, ".md")),
            starts_server: $starts_server,
        }
    };
    ($name:literal, at_root: $file:literal) => {
        Page { name: $name, path: $file, markdown: include_str!(concat!(env!("ROOT_PAGES"), $file)), starts_server: true }
    };
}

/// Every page in the manual's navigation. The first one is the entry page.
pub static SECTIONS: &[Section] = &[
    Section {
        part: Part::Learn,
        title: "Learn",
        pages: &[
            page!("quickstart"),
            page!("install", starts_server: true),
            page!("concepts"),
            page!("patterns"),
            page!("channels"),
            page!("users", starts_server: true),
            page!("history"),
            page!("presence"),
            page!("queues", starts_server: true),
            page!("durability", starts_server: true),
            page!("configuration", starts_server: true),
            page!("production", starts_server: true),
            page!("troubleshooting"),
        ],
    },
    Section {
        part: Part::Guides,
        title: "Guides",
        pages: &[
            page!("tutorial", starts_server: true),
            page!("guide-chat", starts_server: true),
            page!("guide-stream", starts_server: true),
            page!("django", starts_server: true),
            page!("testing", starts_server: true),
            page!("outbox", starts_server: true),
            page!("guide-migrate"),
            page!("examples", starts_server: true),
        ],
    },
    Section {
        part: Part::Reference,
        title: "Channels and users",
        pages: &[
            page!("manage"),
            page!("expiry"),
            page!("tokens", starts_server: true),
            page!("providers", starts_server: true),
            page!("authorize", starts_server: true),
            page!("presence-protocol"),
            page!("streams", starts_server: true),
            page!("closing"),
            page!("feeds", starts_server: true),
            page!("wildcards", starts_server: true),
            page!("webhooks"),
        ],
    },
    Section {
        part: Part::Reference,
        title: "Background jobs",
        pages: &[
            page!("workers", starts_server: true),
            page!("groups"),
            page!("task-results"),
            page!("queue-operations", starts_server: true),
            page!("schedules", starts_server: true),
            page!("tracing", starts_server: true),
        ],
    },
    Section {
        part: Part::Reference,
        title: "Clients and protocols",
        pages: &[
            page!("javascript"),
            page!("views"),
            page!("react"),
            page!("conversations", starts_server: true),
            page!("packages", starts_server: true),
            page!("clients"),
            page!("commands"),
            page!("pusher"),
            page!("protocols", starts_server: true),
        ],
    },
    Section {
        part: Part::Reference,
        title: "HTTP and WebSocket API",
        pages: &[page!("api"), page!("connect"), page!("publish"), page!("subscribe"), page!("errors")],
    },
    Section {
        part: Part::Reference,
        title: "Operations",
        pages: &[
            page!("scaling", starts_server: true),
            page!("limits"),
            page!("cluster", starts_server: true),
            page!("shared"),
            page!("deployment", starts_server: true),
            page!("proxies", starts_server: true),
            page!("disks"),
            page!("recovery"),
            page!("monitoring"),
            page!("performance"),
            page!("platforms", starts_server: true),
            page!("tested"),
            page!("security", at_root: "SECURITY.md"),
            page!("changelog", at_root: "CHANGELOG.md"),
            page!("upgrading"),
        ],
    },
    Section {
        part: Part::Reference,
        title: "Tables",
        pages: &[page!("settings", starts_server: true), page!("command-options"), page!("metrics")],
    },
];

/// The exact rules for failures and tuning, to which the manual links. These pages are outside the navigation, and last in the search.
pub static SPECIFICATION: &[Page] = &[
    page!("spec/names"),
    page!("spec/patterns"),
    page!("spec/durability"),
    page!("spec/configuration"),
    page!("spec/javascript"),
    page!("spec/command-line"),
    page!("spec/test-server", starts_server: true),
    page!("spec/expiry"),
    page!("spec/cluster"),
    page!("spec/relays"),
    page!("spec/limits"),
    page!("spec/queues"),
    page!("spec/schedules"),
    page!("spec/transactions"),
    page!("spec/endpoints"),
    page!("spec/clients"),
    page!("spec/conversations"),
    page!("spec/channels"),
    page!("spec/tokens"),
    page!("spec/api"),
    page!("spec/storage"),
    page!("spec/monitoring"),
    page!("spec/sizing"),
    page!("spec/tasks"),
    page!("spec/workers"),
    page!("spec/webhooks"),
];
