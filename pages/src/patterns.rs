//! Renders the messaging patterns for the web pages: a panel for each on the landing page, and a selector and a lookup table for the test
//! client. Everything, including the diagrams, is generated from the table of patterns.

use serde_json::json;
use wrs_core::unstable::pattern::{Messages, Pattern, To};

use super::escape;

/// The number of patterns, formatted for the start of a heading.
pub(super) fn count() -> String {
    const WORDS: [&str; 10] = ["No", "One", "Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine"];
    WORDS.get(Pattern::ALL.len()).map_or_else(|| Pattern::ALL.len().to_string(), |word| (*word).to_owned())
}

/// Renders a list item for each pattern, with its diagram, name and description.
pub(super) fn panels() -> String {
    let panel = |pattern: Pattern| {
        let (drawing, text) = (drawing(pattern), escape(pattern.rules().landing));
        let name = pattern.as_str();
        format!("<li class=\"panel\">\n      {drawing}\n      <h3>{name}</h3><p>{text}</p>\n    </li>")
    };
    Pattern::ALL.map(panel).join("\n    ")
}

/// Renders an `<option>` for each pattern. Pub-sub is preselected, because it is the most common.
pub(super) fn options() -> String {
    let option = |pattern: Pattern| {
        let selected = if pattern == Pattern::PubSub { " selected" } else { "" };
        format!("<option{selected}>{}</option>", pattern.as_str())
    };
    Pattern::ALL.map(option).concat()
}

/// Renders the script that defines `PATTERNS` for the test client. It maps each pattern's name to its description and routing.
pub(super) fn table() -> String {
    let mut out = "const PATTERNS = {\n".to_owned();
    for pattern in Pattern::ALL {
        let to = match pattern.rules().messages.to() {
            To::Everyone => "everyone",
            To::Others => "others",
            To::Next | To::NextOther => "next",
            To::Sender => "sender",
        };
        let (envelope, history) = (pattern.has_requests(), pattern.keeps_history());
        let (says, tasks) = (pattern.rules().client, pattern == Pattern::WorkQueue);
        let row = json!({ "says": says, "to": to, "envelope": envelope, "history": history, "tasks": tasks });
        out.push_str(&format!("  '{}': {row},\n", pattern.as_str()));
    }
    out + "};\n"
}

/// The SVG paths from the sender to the relay, and back.
const UP: (&str, &str) = ("M30 46H90", "M90 46H30");
/// The SVG paths from the relay to each of three clients, and back.
const DOWN: [(&str, &str); 3] =
    [("M90 46L150 16", "M150 16L90 46"), ("M90 46H150", "M150 46H90"), ("M90 46L150 76", "M150 76L90 46")];
/// The curved SVG paths of an echo: from the sender to the relay, and back.
const ROUND: [&str; 2] = ["M30 46C54 22 70 22 90 38", "M90 54C70 70 54 70 30 46"];

/// The tasks that wait in the relay.
const STORED_TASKS: &str = "<path class=\"tasks\" d=\"M84 40H96M84 46H96M84 52H96\"/>";

/// Draws a pattern as an animated diagram of a sender, the relay and the recipients. The CSS class of a path selects the phase of the
/// animation in which a message moves along it.
fn drawing(pattern: Pattern) -> String {
    let messages = pattern.rules().messages;
    let in_turn = matches!(messages.to(), To::Next | To::NextOther);
    let others = DOWN.iter().zip([16, 46, 76]).map(|(_, y)| format!("<circle cx=\"150\" cy=\"{y}\" r=\"9\"/>"));
    let lines: Vec<&str> = std::iter::once(UP).chain(DOWN).map(|(there, _)| there).collect();
    match messages {
        // One worker gets the task, and its acknowledgement ends at the relay.
        _ if pattern == Pattern::WorkQueue => {
            let [_, (lease, ack), _] = DOWN;
            let flows = [("flow", vec![(UP.0, "q"), (lease, "q b")]), ("flow back", vec![(ack, "q c")])];
            canvas(&lines, &flows, &(others.collect::<String>() + STORED_TASKS))
        }
        Messages::Plain(To::Sender) | Messages::Envelopes { requests: To::Sender } => {
            let flow = ROUND.into_iter().zip(["", "b"]).collect();
            canvas(&ROUND, &[("flow", flow)], "<circle cx=\"150\" cy=\"46\" r=\"9\" class=\"idle\"/>")
        }
        Messages::Plain(_) => {
            let (first, then) = if in_turn { ("fast", ["t1", "t2", "t3"]) } else { ("", ["b"; 3]) };
            let down = DOWN.into_iter().map(|(there, _)| there).zip(then);
            let flow = std::iter::once((UP.0, first)).chain(down).collect();
            canvas(&lines, &[("flow", flow)], &others.collect::<String>())
        }
        Messages::Envelopes { .. } => {
            let asked = || DOWN.into_iter().take(if in_turn { 1 } else { DOWN.len() });
            let flow = std::iter::once((UP.0, "q")).chain(asked().map(|(there, _)| (there, "q b"))).collect();
            let back = asked().map(|(_, back)| (back, "q c")).chain([(UP.1, "q d")]).collect();
            canvas(&lines, &[("flow", flow), ("flow back", back)], &others.collect::<String>())
        }
    }
}

/// Builds the SVG from the static lines, the animated flows, the relay, the sender, and the additional shapes in `others`.
fn canvas(lines: &[&str], flows: &[(&str, Vec<(&str, &str)>)], others: &str) -> String {
    let mut out = "<svg viewBox=\"0 0 180 92\" aria-hidden=\"true\"><g class=\"line\">".to_owned();
    out.extend(lines.iter().map(|path| format!("<path d=\"{path}\"/>")));
    out.push_str("</g>");
    for (group, paths) in flows {
        out.push_str(&format!("<g class=\"{group}\">"));
        for (path, class) in paths {
            let class = if class.is_empty() { String::new() } else { format!("class=\"{class}\" ") };
            out.push_str(&format!("<path pathLength=\"100\" {class}d=\"{path}\"/>"));
        }
        out.push_str("</g>");
    }
    out.push_str("<rect x=\"76\" y=\"32\" width=\"28\" height=\"28\" rx=\"8\"/><circle class=\"from\" cx=\"30\" cy=\"46\" r=\"9\"/>");
    out + others + "</svg>"
}
