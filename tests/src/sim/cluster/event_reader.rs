//! Reads an event stream of two channels, of which the first is refused, and checks its `id` lines.

use serde_json::Value;

#[derive(Debug, Default)]
pub(super) struct EventReader {
    name: Option<String>,
    id: Option<String>,
}

impl EventReader {
    /// Parses one line. Returns a complete event of the second channel, in the format of `/connect`.
    pub(super) fn line(&mut self, line: &str) -> Result<Option<Value>, String> {
        let data = match line.trim_end_matches('\n').split_once(": ") {
            Some(("event", name)) => return Ok(self.name.replace(name.replace("wrs.", "")).and(None)),
            Some(("id", id)) => return Ok(self.id.replace(id.to_owned()).and(None)),
            Some(("data", data)) => data,
            _ => return Ok(None),
        };
        let (name, id) = (self.name.take(), self.id.take());
        let mut event: Value = serde_json::from_str(data).map_err(|error| error.to_string())?;
        if name.as_deref() == Some("open") {
            event = event["channels"][1].take();
        }
        if let Some(cursor) = event["cursor"].as_str()
            && id != Some(format!(",{cursor}"))
        {
            return Err(format!("the id {id:?} does not match the cursor of {event}"));
        }
        if let Some(name) = name {
            event["event"] = name.into();
        }
        Ok(Some(event))
    }
}
