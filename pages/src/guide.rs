//! Renders the API guide from Markdown to HTML, with an anchor for each heading.
//!
//! The Markdown is untrusted, because an operator can supply it (`WRS_README_PATH`) and may have copied it from elsewhere. Raw HTML is
//! therefore shown as text, and links may only point to the web, to an email address or to this node.

use std::collections::BTreeMap;

use pulldown_cmark::{CodeBlockKind, CowStr, Event, HeadingLevel, Options, Parser, Tag, TagEnd, html};
use wrs_core::unstable::text;

use super::escape;

/// The maximum size of the Markdown that is rendered, in bytes. Longer input is shown as plain text, because rendering runs at every start
/// and needs up to fifty times the input's size in memory.
pub const MARKDOWN_BYTES_MAX: usize = 1 << 20;

/// The rendered guide, as two HTML fragments.
pub(super) struct Guide {
    /// The table of contents: list items that link to the second-level headings.
    pub(super) contents: String,
    /// The body of the guide.
    pub(super) text: String,
}

/// Renders CommonMark with tables, strikethrough, task lists and footnotes. This cannot fail, because any text is valid Markdown.
pub(super) fn render(markdown: &str) -> Guide {
    let markdown = without_front_matter(text::unmarked(markdown));
    if markdown.len() > MARKDOWN_BYTES_MAX {
        return Guide { contents: String::new(), text: format!("<pre tabindex=\"0\">{}</pre>", escape(markdown)) };
    }
    let mut events = parse(markdown);
    let contents = anchor_headings(&mut events, "");
    Guide { contents, text: to_html(events) }
}

/// Parses Markdown into events that are safe to render.
pub(super) fn parse(markdown: &str) -> Vec<Event<'_>> {
    let options =
        Options::ENABLE_TABLES | Options::ENABLE_STRIKETHROUGH | Options::ENABLE_TASKLISTS | Options::ENABLE_FOOTNOTES;
    Parser::new_ext(markdown, options).flat_map(sanitize).collect()
}

pub(super) fn to_html(events: Vec<Event<'_>>) -> String {
    let mut text = String::new();
    html::push_html(&mut text, events.into_iter());
    text
}

/// Strips the front matter that site generators put between two `---` or `+++` lines at the top of a page. Markdown would render it as a
/// horizontal rule and a heading.
fn without_front_matter(markdown: &str) -> &str {
    let mut lines = markdown.split_inclusive('\n');
    let (Some(first), Some(setting)) = (lines.next(), lines.next()) else { return markdown };
    let name = setting.split([':', '=']).next().filter(|name| name.len() < setting.len()).unwrap_or("").trim_end();
    let is_name = !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    let mark = first.trim_end();
    if !matches!(mark, "---" | "+++") || !is_name {
        return markdown;
    }
    let mut length = first.len() + setting.len();
    for line in lines {
        length += line.len();
        if line.trim_end() == mark {
            return markdown.get(length..).unwrap_or_default();
        }
    }
    markdown
}

/// Sanitizes one event: raw HTML becomes text, and an unsafe link loses its target. Content that may be wider than a phone's screen becomes
/// a scrollable region that can receive keyboard focus.
fn sanitize(event: Event<'_>) -> impl Iterator<Item = Event<'_>> {
    let (event, after) = match event {
        Event::Start(Tag::HtmlBlock) => (Event::Start(Tag::Paragraph), None),
        Event::End(TagEnd::HtmlBlock) => (Event::End(TagEnd::Paragraph), None),
        Event::Html(text) | Event::InlineHtml(text) => (Event::Text(text), None),
        Event::Start(Tag::Link { link_type, dest_url, title, id }) => {
            (Event::Start(Tag::Link { link_type, dest_url: safe_target(dest_url), title, id }), None)
        }
        Event::Start(Tag::Image { link_type, dest_url, title, id }) => {
            (Event::Start(Tag::Image { link_type, dest_url: safe_target(dest_url), title, id }), None)
        }
        Event::Start(Tag::CodeBlock(kind)) => (Event::Html(code_block(&kind)), None),
        Event::End(TagEnd::CodeBlock) => (Event::Html(CowStr::Borrowed("</code></pre>\n")), None),
        Event::Start(Tag::Table(mut columns)) => {
            // An alignment would be rendered as an inline style, which the content security policy forbids.
            columns.fill(pulldown_cmark::Alignment::None);
            (Event::Html(CowStr::Borrowed(TABLE_OPENS)), Some(Event::Start(Tag::Table(columns))))
        }
        end @ Event::End(TagEnd::Table) => (end, Some(Event::Html(CowStr::Borrowed("</div>\n")))),
        other => (other, None),
    };
    std::iter::once(event).chain(after)
}

const TABLE_OPENS: &str = "<div class=\"scroll\" role=\"group\" aria-label=\"Table\" tabindex=\"0\">";

fn code_block(kind: &CodeBlockKind<'_>) -> CowStr<'static> {
    let language = match kind {
        CodeBlockKind::Fenced(info) => info.split_whitespace().next().unwrap_or("").to_owned(),
        CodeBlockKind::Indented => String::new(),
    };
    CowStr::from(format!("<pre tabindex=\"0\"><code data-language=\"{}\">", escape(&language)))
}

/// Keeps a link target that is relative or has one of the `SCHEMES`, and replaces any other with `#`. A target that contains whitespace or
/// control characters is replaced too, because browsers strip those before they read the scheme.
fn safe_target(url: CowStr<'_>) -> CowStr<'_> {
    let scheme = url.split(['/', '?', '#']).next().and_then(|head| head.split_once(':')).map(|(scheme, _)| scheme);
    let known = scheme.is_none_or(|scheme| SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known)));
    if known && !url.chars().any(|c| c.is_control() || c.is_whitespace()) { url } else { CowStr::Borrowed("#") }
}

const SCHEMES: [&str; 5] = ["http", "https", "mailto", "ws", "wss"];

/// Gives every heading an id made of `prefix` and its text, and returns the list of the sections.
pub(super) fn anchor_headings(events: &mut [Event<'_>], prefix: &str) -> String {
    let mut taken = BTreeMap::new();
    let mut contents = String::new();
    let mut open: Option<(usize, String)> = None;
    for at in 0..events.len() {
        match events.get(at) {
            Some(Event::Start(Tag::Heading { .. })) => open = Some((at, String::new())),
            Some(Event::Text(text) | Event::Code(text)) => {
                if let Some((_, title)) = &mut open {
                    title.push_str(text);
                }
            }
            Some(Event::End(TagEnd::Heading(level))) => {
                let level = *level;
                let Some((start, title)) = open.take() else { continue };
                let anchor = format!("{prefix}{}", free_anchor(&title, &mut taken));
                if level == HeadingLevel::H2 {
                    contents.push_str(&format!("<li><a href=\"#{anchor}\">{}</a></li>\n", escape(&title)));
                }
                if let Some(Event::Start(Tag::Heading { id, .. })) = events.get_mut(start) {
                    *id = Some(CowStr::from(anchor));
                }
            }
            _ => {}
        }
    }
    contents
}

/// Returns a unique anchor for a heading: its words in lower case, joined by hyphens, with a number if the anchor is already in use.
/// `taken` maps each anchor in use to the last number that was tried for it.
fn free_anchor(title: &str, taken: &mut BTreeMap<String, u32>) -> String {
    // Markdown viewers drop these two, so the links that work there need the same anchors here.
    let title = title.replace(['\'', '/'], "");
    let words: Vec<String> =
        title.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).map(str::to_lowercase).collect();
    let base = if words.is_empty() { "section".to_owned() } else { words.join("-") };
    let Some(mut number) = taken.get(&base).copied() else {
        taken.insert(base.clone(), 1);
        return base;
    };
    // This terminates, because each iteration tries a new number and there is only one anchor per heading.
    loop {
        number = number.saturating_add(1);
        let anchor = format!("{base}-{number}");
        if !taken.contains_key(&anchor) {
            taken.insert(anchor.clone(), 1);
            taken.insert(base, number);
            return anchor;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_and_front_matter_are_stripped() {
        let plain = render("# Guide\n\nText.\n").text;
        for text in [
            "\u{feff}# Guide\n\nText.\n",
            "# Guide\r\n\r\nText.\r\n",
            "---\ntitle: Guide\ntags: [a]\n---\n# Guide\n\nText.\n",
            "\u{feff}---\r\ntitle: Guide\r\n---\r\n\r\n# Guide\r\n\r\nText.\r\n",
            "+++\ntitle = \"Guide\"\n+++\n\n# Guide\n\nText.\n",
        ] {
            assert_eq!(render(text).text.replace("\r\n", "\n"), plain, "{text:?}");
        }
        for text in ["---\n\nText.\n\n---\n", "---\nA long day: done\n\n---\n", "---\na: b\n", "---", "+++\n# x\n+++\n"]
        {
            assert_eq!(without_front_matter(text), text);
        }
    }

    #[test]
    #[ignore = "long: scripts/test-long"]
    fn a_text_that_is_too_long_to_render_is_shown_as_it_is() {
        let long = "* <b>\n".repeat(MARKDOWN_BYTES_MAX / 6 + 1);
        let guide = render(&long);
        assert!(guide.text.starts_with("<pre tabindex=\"0\">* &lt;b&gt;\n") && guide.contents.is_empty());
        assert!(render(&long[6..]).text.starts_with("<ul>"));
    }

    #[test]
    fn raw_html_is_shown_as_text() {
        let guide = render("a <b onclick=x>b</b>\n\n<script>alert(1)</script>\n\n```html\n<i>\n```\n");
        assert!(
            !guide.text.contains("<script") && !guide.text.contains("<b ") && !guide.text.contains("<i>"),
            "{}",
            guide.text
        );
        assert!(guide.text.contains("&lt;script&gt;alert(1)"), "{}", guide.text);
        assert!(guide.text.contains("&lt;b onclick=x&gt;b"), "{}", guide.text);
    }

    #[test]
    fn an_attribute_value_cannot_escape_its_quotes() {
        let guide = render("```\"><script>\nx\n```\n\n[a](/x\"onclick=y 'ti\"tle')\n\n## A \"quoted\" <heading>\n");
        assert!(!guide.text.contains("<script"), "{}", guide.text);
        assert!(guide.text.contains("data-language=\"&quot;&gt;&lt;script&gt;\""), "{}", guide.text);
        assert!(!guide.text.contains("\"onclick"), "{}", guide.text);
        assert!(guide.contents.contains("A &quot;quoted&quot; "), "{}", guide.contents);
    }

    #[test]
    fn links_must_be_web_mailto_or_relative_urls() {
        for good in [
            "https://example.org/a:b",
            "HTTP://x",
            "mailto:a@example.org",
            "/client#id=a:b",
            "#patterns",
            "a/b:c",
            "?a:b",
        ] {
            assert_eq!(&*safe_target(CowStr::Borrowed(good)), good);
        }
        for bad in [
            "javascript:alert(1)",
            "JaVaScRiPt:x",
            "data:text/html,x",
            "vbscript:x",
            "java\nscript:x",
            "\u{1}javascript:x",
            " javascript:x",
        ] {
            assert_eq!(&*safe_target(CowStr::Borrowed(bad)), "#", "{bad:?}");
        }
        let guide = render("[a](javascript:alert(1)) [b](java&#10;script:x) ![c](data:x) <javascript:x>");
        assert!(!guide.text.contains("href=\"j") && !guide.text.contains("src=\"d"), "{}", guide.text);
    }

    #[test]
    fn every_heading_has_an_anchor_of_its_own_and_sections_are_listed() {
        let guide = render("# Top\n\n## Close codes\n\n## Close `codes`\n\n### Deep\n\n## Close codes 2\n\n## ???\n");
        for id in ["top", "close-codes", "close-codes-2", "deep", "close-codes-2-2", "section"] {
            assert_eq!(guide.text.matches(&format!(" id=\"{id}\"")).count(), 1, "{id} in {}", guide.text);
        }
        assert_eq!(guide.contents.matches("<li>").count(), 4);
        assert!(guide.contents.contains("<a href=\"#close-codes-2-2\">Close codes 2</a>"), "{}", guide.contents);
    }

    #[test]
    fn wide_elements_can_be_scrolled_by_keyboard() {
        let guide = render("| a | b |\n|---|---|\n| 1 | 2 |\n\n    code\n");
        assert!(guide.text.contains("tabindex=\"0\"><table>"), "{}", guide.text);
        assert!(guide.text.contains("</table>\n</div>"), "{}", guide.text);
        assert!(guide.text.contains("<pre tabindex=\"0\"><code data-language=\"\">code"), "{}", guide.text);
    }
}
