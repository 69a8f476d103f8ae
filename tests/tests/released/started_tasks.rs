//! All expectations that depend on what `replace` and the cancel of a group do to a task that has started. That rule has changed
//! between releases, so the recordings alone do not decide them.

use std::time::Duration;

use serde_json::{Value, json};
use wrs_core::unstable::time::rfc_3339;
use wrs_tests::real::until;

use crate::data_0_2::items;
use crate::data_0_3::now;
use crate::format_10::Queue;
use crate::text;

/// Whether a group of 0.12 still has its recorded tasks. A restore ends all leases, which deletes the replaced and cancelled tasks.
pub(crate) fn has_recorded_counts(queue: &Queue, group: &Value) -> bool {
    let is_marked = ["replaced", "moved", "cancelled"].iter().any(|name| group["group"] == *name);
    !(queue.is_restored && queue.wanted.get("superseded").is_some() && is_marked)
}

impl Queue<'_> {
    /// 0.12 has marked the tasks of the leases `ending`, which were replaced, moved and cancelled while they ran. The switch to format 9
    /// gives them their retries back, like those of `lasting`. A restore ends their leases before that, so their successors inherit `attempts`.
    pub(crate) fn check_superseded(&self, superseded: &Value) {
        // A further timer finds the latest task of its name, although that is not the last of its group. It also causes the switch.
        let [cursor, group, name] = ["cursor", "group", "name"].map(|field| text(&superseded["latest"][field]));
        assert!(self.task(&cursor).is_object(), "{cursor}");
        let path = format!("/messages?group={group}&replace=true&at={}", rfc_3339(Duration::from_secs(now() + 3_600)));
        assert_eq!(self.manage("POST", &path, &[("WRS-Name", &name)], "again"), 200);
        assert_eq!(self.task(&cursor), Value::Null);

        let marked = if self.is_restored { Value::Null } else { json!("delayed") };
        let ending = items(&superseded["ending"]).iter().map(|lease| (lease, marked.clone()));
        for (lease, state) in ending.chain([(&superseded["lasting"], json!("delayed"))]) {
            let (lease, statuses) = (text(lease), if self.is_restored { &[404, 409][..] } else { &[200] });
            let status = self.manage("POST", &format!("/leases/{lease}/nack"), &[], "");
            assert!(statuses.contains(&status), "the nack of {lease} got {status}");
            let cursor = lease.rsplit_once('_').unwrap().0;
            until(&format!("{cursor} is {state}"), || (self.task(cursor)["state"] == state).then_some(()));
        }
        for (cursor, attempts) in superseded["attempts"].as_object().unwrap() {
            assert_eq!(
                self.task(cursor)["attempts"],
                if self.is_restored { attempts.clone() } else { json!(0) },
                "{cursor}"
            );
        }
    }

    fn task(&self, cursor: &str) -> Value {
        self.node.manage(&format!("{}/tasks/{cursor}", self.channel.resource()))
    }
}
