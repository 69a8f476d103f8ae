//! The request that delivers a task to a webhook, and what its response means.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use wrs_storage::protocol::{Lease, Operation, Task, Wait};

use super::encode;
use crate::api::queue::{nack, task_cursor};
use crate::codec::{frame, trace};
use crate::webhook::{
    BodyFormat, Hook, RETRY_AFTER_MAX, UrlRequest, UrlResponse, describe_status, put_head, raw_body, retry_after,
};

/// `millis` is the time since 1970.
pub(super) fn build(hook: &Hook, task: &Task, millis: u64) -> UrlRequest {
    let mut request = signed(hook, task, millis);
    for (name, value) in trace::headers(&task.frame.0) {
        request.set_header(name, value);
    }
    hook.options.apply_to(request)
}

fn signed(hook: &Hook, task: &Task, millis: u64) -> UrlRequest {
    let cursor = task_cursor(task.lease.task).to_string();
    let id = format!("task_{cursor}");
    let raw = frame::annotated(&task.frame.0).next().filter(|_| hook.options.format == BodyFormat::Raw);
    let Some((annotations, opcode, payload)) = raw else {
        let mut body = BytesMut::new();
        put_head(&mut body, "task", task.time);
        body.put_slice(format!(r#"{{"attempt":{},"#, task.attempt).as_bytes());
        encode::put_text(&mut body, "group", task.group.as_deref());
        encode::put_priority(&mut body, task.priority);
        encode::put_message(&mut body, task.lease.task, task.time, &task.frame);
        body.put_u8(b'}');
        return hook.signed_request(id, body, millis);
    };
    let mut request = hook.signed_request(id, raw_body(annotations, payload), millis);
    request.describe_raw_body(annotations, opcode, payload);
    request.set_header("WRS-Cursor", &cursor);
    request.set_header("WRS-Attempt", &task.attempt.to_string());
    if let Some(group) = &task.group {
        request.set_header("WRS-Group", group);
    }
    request
}

/// What a response says about the endpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Endpoint {
    Available,
    Unavailable,
    Gone,
}

#[derive(Debug)]
pub(super) struct PushResult {
    pub(super) endpoint: Endpoint,
    pub(super) status: Option<u16>,
    /// `None` for a success.
    pub(super) error: Option<String>,
    pub(super) retry_after: Option<Duration>,
    is_dead: bool,
}

impl PushResult {
    /// `millis` is the time since 1970.
    pub(super) fn of(response: Result<UrlResponse, String>, millis: u64) -> Self {
        let response = match response {
            Ok(response) => response,
            Err(why) => {
                return PushResult {
                    endpoint: Endpoint::Unavailable,
                    status: None,
                    error: Some(why),
                    retry_after: None,
                    is_dead: false,
                };
            }
        };
        let status = response.status;
        let is_dead = response.body == UrlResponse::DEAD;
        let endpoint = match status {
            410 if !is_dead => Endpoint::Gone,
            429 | 502..=504 if !is_dead => Endpoint::Unavailable,
            _ => Endpoint::Available,
        };
        let error = (!(200..300).contains(&status)).then(|| describe_status(status));
        let retry_after =
            response.retry_after.and_then(|text| retry_after(&text, millis)).map(|delay| delay.min(RETRY_AFTER_MAX));
        PushResult { endpoint, status: Some(status), error, retry_after, is_dead }
    }

    /// The ack or the nack of the task.
    pub(super) fn operation(&self, lease: Lease) -> Operation {
        match &self.error {
            None => Operation::Ack(lease, None),
            Some(_) => nack(
                lease,
                self.retry_after.map(|delay| Wait::For(delay.as_millis() as u64)),
                self.is_dead,
                self.error.clone(),
                None,
            ),
        }
    }
}
