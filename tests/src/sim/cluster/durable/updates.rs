//! A history whose settings are changed during every fault. A change that gets no response is not retried.

use super::context::{Channel, text};
use super::driver::Driver;

/// The largest `size` that the history gets.
const SIZE_MAX: u64 = 6;

/// Each change sets both `size` and `closable`, which exposes a node that has applied only one of them.
fn is_closable(size: u64) -> bool {
    size % 2 == 1
}

pub(super) struct UpdatedHistory {
    pub(super) channel: Channel,
    /// The cursor of its first message.
    first: String,
}

impl UpdatedHistory {
    pub(super) fn create(driver: &mut Driver) -> Result<Self, String> {
        let settings = format!(r#"{{"pattern":"pub-sub","durable":true,"history":{{"size":{SIZE_MAX}}}}}"#);
        let channel = Channel::from_response(&driver.request(None, "POST /channels", &settings)?);
        let receipt = driver.request(None, &format!("POST {}", channel.path("/messages")), "first")?;
        Ok(UpdatedHistory { channel, first: text(&receipt["data"]["cursor"]) })
    }

    pub(super) fn change(&self, driver: &mut Driver) {
        let size = 1 + driver.cx.below(SIZE_MAX);
        let settings = format!(r#"{{"history":{{"size":{size}}},"closable":{}}}"#, is_closable(size));
        let request = driver.cx.request(&format!("PATCH {}", self.channel.path("")), "", &settings);
        driver.add(request);
    }

    /// Invariant: the history is still the same log, and the partition applies the size that the nodes show.
    pub(super) fn check(&self, driver: &mut Driver) -> Result<(), String> {
        let mut batches = 0..;
        driver.eventually(|driver| {
            let batch = batches.next().unwrap_or_default();
            for number in 0..=SIZE_MAX {
                driver.request(
                    None,
                    &format!("POST {}", self.channel.path("/messages")),
                    &format!("m{batch}-{number}"),
                )?;
            }
            let page = driver.request(None, &format!("GET {}&since=all", self.channel.path("/messages")), "")?;
            let count = page["data"].as_array().map_or(0, Vec::len);
            for slot in driver.cx.world.state.running_slots() {
                let info = &driver.request(Some((slot, 0)), &format!("GET {}", self.channel.path("")), "")?["data"];
                let log = |cursor: &str| cursor.rsplit_once('-').map(|(log, _)| log.to_owned());
                ensure!(log(&text(&info["cursor"])) == log(&self.first), "{info} is not the log of {}", self.first);
                let size = info["history"]["size"].as_u64().unwrap_or_default();
                ensure!((info["closable"] == true) == is_closable(size), "{info} mixes two changes");
                // Permitted by docs/errors.md#status-codes: a `PATCH` without a confirmation may still be taking effect.
                if info["history"]["size"] != count {
                    return Ok(Err(format!("the history has {count} messages, and node {slot} shows {info}")));
                }
            }
            Ok(Ok(()))
        })
    }
}
