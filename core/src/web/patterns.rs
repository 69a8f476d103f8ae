//! What the pages show of the patterns: a panel for each on the landing page, a choice and a table of them in the test client.
//! All of it is made of the patterns' rows, the drawings too.

use serde_json::json;

use super::escape;
use crate::model::pattern::{Messages, Pattern, To};

/// The number of patterns, as a heading begins with it.
pub(super) fn count() -> String {
    const WORDS: [&str; 10] = ["No", "One", "Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine"];
    WORDS.get(Pattern::ALL.len()).map_or_else(|| Pattern::ALL.len().to_string(), |word| (*word).to_owned())
}

/// A list item for each pattern: a drawing, its name, and what it does.
pub(super) fn panels() -> String {
    let panel = |pattern: Pattern| {
        let (drawing, text) = (drawing(pattern), escape(pattern.rules().landing));
        let name = pattern.as_str();
        format!("<li class=\"panel\">\n      {drawing}\n      <h3>{name}</h3><p>{text}</p>\n    </li>")
    };
    Pattern::ALL.map(panel).join("\n    ")
}

/// An option for each pattern. The one that most people come for is chosen.
pub(super) fn options() -> String {
    let option = |pattern: Pattern| {
        let selected = if pattern == Pattern::PubSub { " selected" } else { "" };
        format!("<option{selected}>{}</option>", pattern.as_str())
    };
    Pattern::ALL.map(option).concat()
}

/// The script that tells the test client of each pattern, by name, what it does in words and where its messages go.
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

/// The way of a message to the relay, in a drawing: a path there, and the path back.
const UP: (&str, &str) = ("M30 46H90", "M90 46H30");
/// The ways from the relay to three clients.
const DOWN: [(&str, &str); 3] =
    [("M90 46L150 16", "M150 16L90 46"), ("M90 46H150", "M150 46H90"), ("M90 46L150 76", "M150 76L90 46")];
/// The way to the relay, and the way back from it to where the message came from.
const ROUND: [&str; 2] = ["M30 46C54 22 70 22 90 38", "M90 54C70 70 54 70 30 46"];

/// The tasks that wait in the relay.
const STORED_TASKS: &str = "<path class=\"tasks\" d=\"M84 40H96M84 46H96M84 52H96\"/>";

/// A client, the relay and those whom it passes messages on to, with what moves between them. The classes are the style sheet's:
/// each is a time in the round at which something moves.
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

/// Lines, what moves along them, the relay, the sender, and whatever else is given.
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
