//! A row of the outbox, and the message of `POST /messages` that it stands for.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::settings::Settings;

/// The lane of the rows that have not been tried yet.
pub const NEW: &str = "";
/// The lane of the rows that were refused for good. If it has the id of such a row already, the row's key is appended.
pub const REFUSED: &str = "error";
/// What the names of all other lanes start with. They sort after the two above.
pub const WAIT: &str = "wait";

/// The longest channel that a batch accepts. A lane's name must also fit into an index.
pub(crate) const CHANNEL_BYTES_MAX: usize = 1 << 10;
pub(crate) const OPTIONS_BYTES_MAX: usize = 4 << 10;
/// No valid group is longer.
const GROUP_BYTES_MAX: usize = 256;

const HEX: &str = "The data was passed as bytes, which PostgreSQL has turned into hexadecimal text. Pass a string, or Base64 with the option \
                   \"type\":\"binary\". To publish this text as it is, add \"type\":\"text\".";
const TYPES: &str = "The option \"type\" must be \"text\", \"binary\", \"cancel-group\" or \"recheck\".";

/// Why a row waits, for the log.
pub(crate) const LOCKED: &str = "Another transaction locks the row.";

/// Why a command stays refused.
pub(crate) const STAYS_REFUSED: &str = "409 conflict: A command that was refused never runs, because it could hit later tasks. Delete its row, and insert a new one.";

/// The channel of a waiting lane. That is `wait CHANNEL` or `wait CHANNEL GROUP` for messages, `wait CHANNEL GROUP command` for cancels,
/// and `wait CHANNEL * command` for rechecks.
pub(crate) fn channel_of(lane: &str) -> &str {
    lane.split(' ').nth(1).unwrap_or_default()
}

pub(crate) fn is_of_channel(lane: &str) -> bool {
    lane.split(' ').count() == 2
}

pub(crate) fn is_of_group(lane: &str) -> bool {
    lane.split(' ').count() == 3
}

/// A row as it was read. Its ages are by the database's clock.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct Row {
    /// It also keeps a statement from hitting another row that has got the same lane and id since, as after a failover.
    pub key: String,
    /// The first column of the table's index.
    pub lane: String,
    /// The second.
    pub id: i64,
    /// A text that exceeds its limit is cut off after it, like `options`.
    pub channel: String,
    /// `None` if it is too large to be read.
    pub data: Option<String>,
    /// JSON.
    pub options: Option<String>,
    /// The time since the insert. It is known only for a row with options.
    pub age: Duration,
    /// The time since an attempt whose outcome is unknown.
    pub sent: Option<Duration>,
    /// Whether its texts are empty here, because one of them cannot be converted to UTF-8.
    pub is_unreadable: bool,
}

/// How an attempt guards against a duplicate. Each `outcome-unknown` leads to the next variant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Guard {
    /// With its key, and the age of the earlier attempt when the row was read.
    Resent(Duration),
    Key,
    Nothing,
}

/// What a row does instead of being published. Its option `type` says that, so that release 0.12 refuses the row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Command {
    Cancel,
    Recheck,
}

impl Command {
    /// Any other option would be without effect.
    fn options(self) -> [&'static str; 3] {
        ["type", if self == Command::Cancel { "group" } else { "user" }, "key"]
    }
}

/// The message of a row. The node checks its options, so this reads only those that it must change or know.
#[derive(Debug)]
pub(crate) struct Message {
    data: String,
    /// The options that are the same in each attempt, each after a comma.
    fields: String,
    /// The key of the options, as JSON.
    pub(crate) key: Option<String>,
    /// What remained of the delay when the row was read.
    delay: Option<Duration>,
    pub(crate) group: Option<String>,
    pub(crate) command: Option<Command>,
}

/// Whether the text is what PostgreSQL makes of a `bytea`.
fn is_hex(data: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    data.strip_prefix("\\x").is_some_and(|digits| digits.len().is_multiple_of(2) && digits.bytes().all(is_digit))
}

/// The text of a string or a number. It becomes a part of a lane's name, which the database must be able to store.
fn group_name(json: &str) -> String {
    let text =
        serde_json::from_str::<String>(json).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic()));
    text.unwrap_or_else(|| json.trim_matches('"').to_owned())
}

pub(crate) fn too_large() -> String {
    "413 too-large: The row exceeds the size limit of a message (WRS_MAX_MESSAGE_SIZE).".to_owned()
}

fn put_string(body: &mut Vec<u8>, text: &str) {
    // Writing a string to a vector cannot fail.
    _ = serde_json::to_writer(body, text);
}

impl Message {
    /// Takes the row's data and options. An error is the text for the row's column `error`.
    pub(crate) fn take(row: &mut Row, settings: &Settings) -> Result<Self, String> {
        let malformed = |why: &str| format!("400 malformed: {why}");
        if row.is_unreadable {
            return Err(malformed("The row has bytes that are no text in the database's encoding, or in UTF-8."));
        }
        let (data, options) = (row.data.take().ok_or_else(too_large)?, row.options.take());
        let options = options.as_deref().unwrap_or("null");
        if row.channel.len() > CHANNEL_BYTES_MAX {
            return Err("400 bad-name: The channel's name is too long.".to_owned());
        }
        if options.len() > OPTIONS_BYTES_MAX {
            return Err(format!("413 too-large: The options exceed {OPTIONS_BYTES_MAX} bytes."));
        }
        // Many libraries encode a text for a column of JSON once more.
        let decoded = options.starts_with('"').then(|| serde_json::from_str::<String>(options).ok()).flatten();
        let options: Option<BTreeMap<String, &RawValue>> = serde_json::from_str(decoded.as_deref().unwrap_or(options))
            .map_err(|_| malformed("The options must be a JSON object."))?;
        // A cancel makes PostgreSQL read the options of waiting rows, and it fails for some escapes.
        if decoded.as_ref().is_some_and(|text| text.contains("\\u0000") || serde_json::from_str::<Value>(text).is_err())
        {
            return Err(malformed("The options must be valid Unicode, without the character NUL."));
        }
        let given = || options.iter().flatten().map(|(name, value)| (name, value.get()));
        let kind = given().find(|(name, value)| (settings.is_same_name)(name, "type") && *value != "null");
        let command = match kind.map(|(_, value)| value) {
            Some("\"cancel-group\"") => Some(Command::Cancel),
            Some("\"recheck\"") => Some(Command::Recheck),
            Some("\"text\"") => None,
            _ if is_hex(&data) => return Err(malformed(HEX)),
            Some("\"binary\"") | None => None,
            Some(_) => return Err(malformed(TYPES)),
        };
        let (mut fields, mut key, mut delay, mut group) = (String::new(), None, None, None);
        for (name, value) in given() {
            let is = |field: &str| (settings.is_same_name)(name, field);
            if let Some(field) = ["channel", "channels", "data", "resent"].into_iter().find(|field| is(field)) {
                return Err(malformed(&format!("The options must not have the field \"{field}\".")));
            } else if let Some(allowed) = command
                .map(Command::options)
                .filter(|allowed| value != "null" && !allowed.iter().any(|field| is(field)))
            {
                return Err(malformed(&format!(
                    "This command has no option {}, but only {}.",
                    json!(name),
                    allowed.join(", ")
                )));
            } else if is("group") && value != "null" {
                group = Some(group_name(value)).filter(|group| group.len() <= GROUP_BYTES_MAX);
            } else if is("key") && key.is_none() {
                key = (value != "null").then(|| value.to_owned());
                continue;
            } else if is("delay")
                && delay.is_none()
                && let Some(millis @ 1..) = (settings.millis)(value)
            {
                delay = Some(Duration::from_millis(millis).saturating_sub(row.age));
                continue;
            }
            fields += &format!(",{}:{value}", json!(name));
        }
        if command == Some(Command::Cancel) && group.is_none() {
            return Err(malformed("A cancel needs the option \"group\", with a valid name."));
        }
        Ok(Message { data, fields, key, delay, group, command })
    }

    /// Appends the JSON object. `elapsed` is the time since the row was read.
    pub(crate) fn write(&self, body: &mut Vec<u8>, row: &Row, guard: Guard, elapsed: Duration) {
        body.extend(b"{\"channels\":[");
        put_string(body, &row.channel);
        body.extend(b"],\"data\":");
        put_string(body, &self.data);
        body.extend(self.fields.as_bytes());
        if guard != Guard::Nothing {
            body.extend(b",\"key\":");
            match &self.key {
                Some(own) => body.extend(own.as_bytes()),
                None => put_string(body, &row.key),
            }
        }
        // A command whose key is forgotten runs again.
        if let (Guard::Resent(age), None) = (guard, self.command) {
            body.extend(format!(",\"resent\":{}", (age + elapsed).as_millis()).as_bytes());
        }
        // A delay that has passed stays a delay, so that a channel that is no queue refuses the row however late it is read.
        if let Some(delay) = self.delay {
            body.extend(format!(",\"delay\":\"{}ms\"", delay.saturating_sub(elapsed).as_millis() + 1).as_bytes());
        }
        body.push(b'}');
    }
}
