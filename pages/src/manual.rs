//! Renders the built-in manual (`docs/*.md`) and its specification (`docs/spec/*.md`) as one HTML document.
//!
//! Each page is a `<section>` whose id is its file name, and each heading has the id `page/heading`. `guide.js` shows one
//! page at a time. A single document needs no further routes, works below any proxy path, and can be searched in the browser.

use pulldown_cmark::{CowStr, Event, Tag, TagEnd};
use wrs_manual::{Page, Part, SECTIONS, SPECIFICATION, Section};

use super::guide::{self, Guide};
use super::{escape, screenshots};

/// The address that the examples are written for.
const EXAMPLE_HTTP: &str = "http://127.0.0.1:8080";
const EXAMPLE_WS: &str = "ws://127.0.0.1:8080";

/// Renders every page, and the navigation, which leaves the specification out. `http` and `ws` are the public address of the
/// service, for the examples.
pub(super) fn render(http: &str, ws: &str) -> Guide {
    let mut manual = Guide { contents: String::new(), text: String::new() };
    let mut following = listed_pages().skip(1);
    let mut previous_part = None;
    for section in SECTIONS {
        let part = section.part.title();
        manual.contents.push_str(&format!("<li class=\"group\">{}<ol>\n", headings_of(section, previous_part)));
        previous_part = Some(section.part);
        for page in section.pages {
            let Guide { contents, text } = render_page(page, http, ws);
            manual.contents.push_str(&format!("<li>{}<ol>{contents}</ol></li>\n", link_to(page)));
            let next = following.next().map(|next| format!("<p class=\"next\">Next: {}</p>", link_to(next)));
            manual.text.push_str(&wrap_page(page, part, &(text + &next.unwrap_or_default())));
        }
        manual.contents.push_str("</ol></li>\n");
    }
    for page in SPECIFICATION {
        manual.text.push_str(&wrap_page(page, "Specification", &render_page(page, http, ws).text));
    }
    manual
}

/// Wraps a rendered page in its `<section>`. The search ranks and labels a page by its `part`.
fn wrap_page(page: &Page, part: &str, html: &str) -> String {
    let verbatim = if page.starts_server { " data-verbatim" } else { "" };
    format!("<section class=\"page\" id=\"{}\" data-part=\"{part}\"{verbatim}>\n{html}</section>\n", page.name)
}

/// Renders the title of a section's part where that part begins, and the section's own title if it has another one.
fn headings_of(section: &Section, previous_part: Option<Part>) -> String {
    let mut headings = String::new();
    if previous_part != Some(section.part) {
        headings.push_str(&format!("<h3>{}</h3>", section.part.title()));
    }
    if section.title != section.part.title() {
        headings.push_str(&format!("<h4>{}</h4>", escape(section.title)));
    }
    headings
}

/// The pages in the navigation, in reading order.
fn listed_pages() -> impl Iterator<Item = &'static Page> {
    SECTIONS.iter().flat_map(|section| section.pages)
}

fn link_to(page: &Page) -> String {
    let title = page.markdown.lines().next().unwrap_or_default().trim_start_matches("# ");
    format!("<a href=\"#{}\">{}</a>", page.name, escape(title))
}

fn render_page(page: &Page, http: &str, ws: &str) -> Guide {
    let markdown = page.markdown.to_owned() + &command_help(page);
    let mut events = guide::parse(&markdown);
    let contents = guide::anchor_headings(&mut events, &format!("{}/", page.name));
    let mut rendered = Vec::with_capacity(events.len());
    let mut events = events.into_iter();
    while let Some(mut event) = events.next() {
        match &mut event {
            Event::Start(Tag::Link { dest_url, .. }) => match served_target(page, dest_url) {
                Target::Link(target) => *dest_url = CowStr::from(target),
                Target::Elsewhere(location) => {
                    let text = events.by_ref().take_while(|event| *event != Event::End(TagEnd::Link));
                    rendered.extend(with_location(text.collect(), &location));
                    continue;
                }
            },
            Event::Start(Tag::Image { dest_url, .. }) => event = image(dest_url, &mut events),
            Event::Text(text) | Event::Code(text) if !page.starts_server => {
                *text = text.replace(EXAMPLE_HTTP, http).replace(EXAMPLE_WS, ws).into();
            }
            _ => {}
        }
        rendered.push(event);
    }
    // HTML does not need this end tag, and the manual must stay small enough to be compressed.
    Guide { contents, text: guide::to_html(rendered).replace("</td>", "") }
}

/// Renders an image, and takes its alternative text from `events`. If the server does not have the file, only that text is shown.
fn image<'a>(file: &str, events: &mut impl Iterator<Item = Event<'a>>) -> Event<'a> {
    let mut alt = String::new();
    for event in events.take_while(|event| *event != Event::End(TagEnd::Image)) {
        match event {
            Event::Text(text) | Event::Code(text) => alt.push_str(&text),
            Event::SoftBreak => alt.push(' '),
            _ => {}
        }
    }
    match screenshots::attributes(file) {
        Some(attributes) => Event::Html(format!("<img {attributes} alt=\"{}\">", escape(&alt)).into()),
        None => Event::Text(alt.into()),
    }
}

/// What the target of a link in the Markdown is in the served manual.
enum Target {
    Link(String),
    /// The path of a file that only the repository has, or an address on the reader's machine. It is shown as text.
    Elsewhere(String),
}

fn served_target(from: &Page, target: &str) -> Target {
    if let Some(path) = target.strip_prefix(EXAMPLE_HTTP) {
        return Target::Link(format!(".{path}"));
    }
    if target.starts_with("https://") {
        return Target::Link(target.to_owned());
    }
    if target.contains(':') {
        return Target::Elsewhere(target.to_owned());
    }
    if let Some(path) = screenshots::path(target) {
        return Target::Link(path);
    }
    let (file, fragment) = target.split_at(target.find('#').unwrap_or(target.len()));
    let path = if file.is_empty() { from.path.to_owned() } else { resolve(from.path, file) };
    match listed_pages().chain(SPECIFICATION).find(|page| page.path == path) {
        Some(page) => Target::Link(format!("#{}{}", page.name, fragment.replace('#', "/"))),
        None => Target::Elsewhere(path + fragment),
    }
}

/// Returns the path from the root of the repository of a `file` that is relative to the file `from`.
fn resolve(from: &str, file: &str) -> String {
    let mut segments: Vec<&str> = from.split('/').collect();
    segments.pop();
    for segment in file.split('/') {
        match segment {
            ".." => drop(segments.pop()),
            "." | "" => {}
            name => segments.push(name),
        }
    }
    segments.join("/")
}

/// Replaces a link by its `text`, followed by its `location` in parentheses. A text that only names the location is replaced by it.
fn with_location<'a>(mut text: Vec<Event<'a>>, location: &str) -> Vec<Event<'a>> {
    let code = format!("<code>{}</code>", escape(location));
    let file = location.split('#').next().unwrap_or_default();
    if matches!(text.as_slice(), [Event::Text(name) | Event::Code(name)] if name.trim_end_matches('/') == file.trim_end_matches('/'))
    {
        return vec![Event::InlineHtml(code.into())];
    }
    let place = if location.contains(':') { "" } else { " in the repository" };
    text.push(Event::InlineHtml(format!(" <span class=\"location\">({code}{place})</span>").into()));
    text
}

/// Returns the help of every command for the page that shows it, and nothing for the other pages.
fn command_help(page: &Page) -> String {
    if page.name != "command-options" {
        return String::new();
    }
    let sections = wrs_client::help_texts().map(|(name, help)| format!("\n## wrs {name}\n\n```text\n{help}\n```\n"));
    sections.collect::<Vec<_>>().concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page<'a>(html: &'a str, name: &str) -> &'a str {
        html.split_once(&format!("class=\"page\" id=\"{name}\"")).unwrap().1.split_once("</section>").unwrap().0
    }

    #[test]
    fn links_to_the_server_are_relative_and_links_to_the_repository_name_a_path() {
        let text = render("https://relay.example", "wss://relay.example").text;
        assert!(page(&text, "errors").contains("<a href=\"./docs\">API reference</a>"));
        assert!(page(&text, "deployment").contains("<code>compose.yml</code>"));
        assert!(!text.contains("compose.yml <span"), "a text that is the path is not repeated");
        assert_eq!(text.matches("<a ").count(), text.matches("</a>").count());
    }

    #[test]
    fn the_options_of_commands_are_their_help_texts() {
        let text = render("https://relay.example", "wss://relay.example").text;
        for expected in ["<h2 id=\"command-options/wrs-tasks\">", "--state STATE"] {
            assert!(page(&text, "command-options").contains(expected), "{expected}");
        }
    }

    #[test]
    fn examples_address_this_server_unless_they_start_their_own() {
        let text = render("https://relay.example", "wss://relay.example").text;
        let quickstart = page(&text, "quickstart");
        assert!(quickstart.contains("wss://relay.example/channels/") && !quickstart.contains("127.0.0.1"));
        assert!(page(&text, "proxies").contains("proxy_pass http://127.0.0.1:8080;"));
    }
}
