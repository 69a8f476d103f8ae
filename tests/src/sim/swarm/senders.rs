//! The users who publish on a WebSocket with a send-only token. They get no receipts, and the other nodes do not know of them.

use serde_json::Value;

use super::channel::Channel;
use super::plan::Feature;
use super::publishers::next_time;
use super::readers::sign;
use super::session::{Kind, Session, back_off};
use super::{App, PATIENCE};
use crate::kit::client::upgrade;
use crate::sim::SECOND;
use crate::sim::stage::subscription::STREAM_END;
use crate::sim::stage::{ABORTED, Check, Received, ensure, text};

/// A store reports within this time that it has not confirmed a message.
const CONFIRMATION_MAX: u64 = 10 * SECOND;
/// How many messages a user may publish at once by default.
const BURST_MAX: usize = 50;

pub(super) async fn send_regularly(app: &App, channel: &Channel) -> Check {
    let token = create_token(app, channel).await?;
    while !channel.is_gone() {
        let server = channel.server(app);
        let mut session = Session::request(app, channel, server, Kind::Sender);
        let code = send_on_socket(app, channel, server, &token, &mut session).await?;
        session.end(code)?;
        if code == STREAM_END {
            break;
        }
        back_off(app, code).await;
    }
    Ok(())
}

async fn create_token(app: &App, channel: &Channel) -> Check<String> {
    if !channel.spec.has(Feature::Unnamed) {
        return Ok(sign(&format!("{}.sender", channel.spec.name), "send", channel));
    }
    let created =
        app.stage.call(&format!("POST /channels/{}/tokens", channel.address()), r#"{"may":["send"]}"#).await?;
    Ok(text(&created["token"]))
}

/// Returns the code with which the connection has ended.
async fn send_on_socket(
    app: &App,
    channel: &Channel,
    server: usize,
    token: &str,
    session: &mut Session<'_>,
) -> Check<u16> {
    let Some(mut socket) = app.stage.connect(server) else { return Ok(ABORTED) };
    let header = format!("Authorization: Bearer {token}\r\n");
    socket.write(upgrade(&format!("/channels/{}/connect", channel.address()), &header));
    let mut deadline = app.stage.now() + 2 * PATIENCE;
    // The messages since the server began to fail, which it may read together.
    let mut backlog = 0;
    loop {
        match socket.next(deadline).await {
            None if !session.is_open() => return Ok(ABORTED),
            None => {
                let (_, message) = channel.ledger().add_message(app.stage.now());
                channel.lifetime().record_message(server, app.stage.now());
                socket.send_text(&message);
                let now = app.stage.now();
                backlog = if app.timeline.may_miss_use(server, &(now..now)) { backlog + 1 } else { 0 };
            }
            Some(Received::Response(101, _)) => session.open(),
            Some(Received::Response(code, _) | Received::Close(code)) => return Ok(code),
            Some(Received::Message(error)) => {
                check_error(app, channel, server, backlog, &error)?;
                channel.lifetime().record_failed_message();
                continue;
            }
        }
        deadline = next_time(app, channel).unwrap_or(u64::MAX);
    }
}

/// Invariant: a message fails only where a `POST` may.
fn check_error(app: &App, channel: &Channel, server: usize, backlog: usize, error: &Value) -> Check {
    let now = app.stage.now();
    let is_expected = match error["code"].as_str() {
        Some("closed") => channel.spec.has(Feature::Stream),
        // Permitted by docs/spec/expiry.md#during-an-expiry: a message without a receipt can arrive too late to stop an expiry.
        Some("no-channel") => {
            channel.lifetime().record_absence(now.saturating_sub(CONFIRMATION_MAX)..now);
            true
        }
        // Permitted by docs/errors.md#error-codes: a store that is full or unavailable refuses messages, or does not confirm them.
        Some("storage-full" | "storage-unavailable" | "not-confirmed" | "unavailable") => {
            app.timeline.may_fail(server, channel.needs(), 503, &(now.saturating_sub(CONFIRMATION_MAX)..now))
        }
        // Permitted by docs/limits.md#quotas-and-rate-limits: a user's messages beyond a burst of one second's worth are refused.
        Some("rate-limit") => backlog > BURST_MAX && !channel.spec.has(Feature::Unnamed),
        _ => false,
    };
    ensure!(is_expected, "a sender on server {server} got {error}: {:?}", channel.spec);
    Ok(())
}
