//! A channel and its token, as printed by `create` and accepted by the other commands.

use std::fmt;

use serde_json::{Value, json};
use smol::future::Future;
use wrs_core::config::Config;
use wrs_core::unstable::name::{explain_invalid, invalid_rest};
use wrs_core::unstable::pattern::Pattern;
use wrs_core::unstable::text;

use crate::arguments::Arguments;
use crate::channel_argument::{ChannelArgument, is_unfinished};
use crate::failure::Failure;
use crate::file;
use crate::limits::{CHANNEL_JSON_BYTES_MAX, LOOKUP_TIMEOUT};
use crate::node::{Node, is_field_value, within};
use crate::stderr::remark;
use crate::stdio::Input;

/// The argument that stands for the first line of standard input.
const FROM_INPUT: &str = "-";
/// The idle timeout of a temporary channel, which removes it if the command fails to delete it.
const TEMPORARY_TIMEOUT_MS: u32 = 600_000;
const NOT_A_CHANNEL: &str = "CHANNEL must be a channel id such as D679-05F5, or a name such as room:42";
const NOT_FOR_WILDCARDS: &str = "CHANNEL is a wildcard, which only the command sub accepts";

/// A channel and the token that grants access to it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Channel {
    /// The channel's id or name.
    pub(crate) id: String,
    /// The token, which is a valid HTTP header value. It may be empty for a named channel.
    pub(crate) token: String,
    /// Connection options from the channel's URL, such as `echo=false`.
    pub(crate) options: Vec<String>,
}

/// The arguments of a command after its channel. The token after a name is optional, so it can be confused with them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Follows {
    Nothing,
    /// Exactly one argument.
    Operand,
    /// Any number of messages.
    Messages,
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ***", self.id)
    }
}

impl Channel {
    /// Takes a channel from the next arguments, and returns it with its node.
    pub(crate) async fn take(
        arguments: &mut Arguments,
        input: &mut Input,
        config: &Config,
    ) -> Result<(Node, Channel), Failure> {
        Channel::take_before(Follows::Nothing, arguments, input, config).await
    }

    /// Like [`Channel::take`], for a command with further arguments.
    pub(crate) async fn take_before(
        follows: Follows,
        arguments: &mut Arguments,
        input: &mut Input,
        config: &Config,
    ) -> Result<(Node, Channel), Failure> {
        let (node, channel) = Channel::take_or_wildcard(follows, arguments, input, config).await?;
        if channel.is_wildcard() { Err(Failure::usage(NOT_FOR_WILDCARDS)) } else { Ok((node, channel)) }
    }

    /// Like [`Channel::take_before`], and also accepts a pattern such as `device:*`.
    pub(crate) async fn take_or_wildcard(
        follows: Follows,
        arguments: &mut Arguments,
        input: &mut Input,
        config: &Config,
    ) -> Result<(Node, Channel), Failure> {
        let given = Given::take(follows, arguments, input).await?;
        let ChannelArgument { id, token, options, .. } = &given.parsed;
        let channel = Channel::new(id, token.as_deref()).map_err(|failure| {
            given.blame(failure, "the first line of standard input must be a channel id and its token")
        })?;
        let node = Node::holding(&given.parsed, arguments, config)?;
        if follows == Follows::Messages && given.is_token_guessed && !channel.token.is_empty() && !channel.is_wildcard()
        {
            node.confirm_token(&channel, config).await?;
        }
        Ok((node, Channel { options: options.clone(), ..channel }))
    }

    /// Takes a channel for a command that needs only its id. A token after the id is ignored, so the output of `create` is accepted.
    pub(crate) async fn take_id(
        arguments: &mut Arguments,
        input: &mut Input,
        config: &Config,
    ) -> Result<(Node, String), Failure> {
        let given = Given::take(Follows::Nothing, arguments, input).await?;
        let id = text::value(&given.parsed.id);
        if is_wildcard(id) {
            return Err(Failure::usage(NOT_FOR_WILDCARDS));
        }
        check_id(id)
            .map_err(|failure| given.blame(failure, "the first line of standard input is not a valid channel"))?;
        Ok((Node::holding(&given.parsed, arguments, config)?, id.to_owned()))
    }

    /// Whether this is a wildcard that matches many channels.
    pub(crate) fn is_wildcard(&self) -> bool {
        is_wildcard(&self.id)
    }

    fn new(id: &str, token: Option<&str>) -> Result<Channel, Failure> {
        let id = text::value(id);
        check_id(id)?;
        match token.map(text::value) {
            // The API token or an anonymous rule may allow it.
            None | Some("") if is_name_or_wildcard(id) => {
                Ok(Channel { id: id.to_owned(), token: String::new(), options: Vec::new() })
            }
            Some(token) if !token.is_empty() && is_field_value(token) => {
                Ok(Channel { id: id.to_owned(), token: token.to_owned(), options: Vec::new() })
            }
            Some(_) => Err(Failure::usage("TOKEN is not a valid channel token")),
            None if !id.contains('-') => Err(Failure::usage(NOT_A_CHANNEL)),
            None => {
                Err(Failure::usage("TOKEN is missing: pass the token that was printed when the channel was created"))
            }
        }
    }

    /// Extracts the channel from the response to a request that created it.
    pub(crate) fn created(response: &Value) -> Result<Channel, Failure> {
        let id = response.pointer("/data/name").or_else(|| response.pointer("/data/id"));
        let id = id.and_then(Value::as_str).unwrap_or_default();
        let channel = Channel::new(id, response.get("token").and_then(Value::as_str));
        channel.map_err(|_| Failure::refused("the response contains no channel: is this a wrs node?"))
    }
}

/// A channel argument that has not been validated yet.
struct Given {
    parsed: ChannelArgument,
    from_input: bool,
    /// Whether only its format suggests that the argument after a name is the token.
    is_token_guessed: bool,
}

impl Given {
    /// Takes the channel argument. If that contains no token, also takes the token that may follow it.
    async fn take(follows: Follows, arguments: &mut Arguments, input: &mut Input) -> Result<Given, Failure> {
        let first = arguments.next().ok_or_else(|| Failure::usage("CHANNEL is missing"))?;
        if first == FROM_INPUT {
            return Given::read_from(input).await;
        }
        let mut parsed = match file::path_in(&first) {
            Some(path) => in_file(path)?,
            None => ChannelArgument::read(&first).map_err(|why| Failure::usage(format!("invalid CHANNEL: {why}")))?,
        };
        let may_be_token = match follows {
            Follows::Nothing => true,
            Follows::Operand => arguments.remaining() > 1,
            Follows::Messages => !arguments.is_at_dashes(),
        };
        let is_token_guessed = parsed.token.is_none()
            && is_name_or_wildcard(&parsed.id)
            && may_be_token
            && arguments.peek().is_some_and(looks_like_token);
        if is_token_guessed || parsed.token.is_none() && !is_name_or_wildcard(&parsed.id) {
            parsed.token = match arguments.next() {
                Some(token) => Some(token_in(token)?),
                None => None,
            };
        }
        Ok(Given { parsed, from_input: false, is_token_guessed })
    }

    /// Reads the channel from the first non-blank line of standard input, or from the JSON value that starts on that line.
    async fn read_from(input: &mut Input) -> Result<Given, Failure> {
        let mut text = String::new();
        while text.trim().is_empty() || is_unfinished(&text) && text.len() <= CHANNEL_JSON_BYTES_MAX {
            match input.line().await? {
                Some(line) => text.extend([String::from_utf8(line).unwrap_or_default().as_str(), "\n"]),
                None if text.trim().is_empty() => {
                    return Err(Failure::refused("expected a channel on standard input, but it is empty"));
                }
                None => break,
            }
        }
        let refused = |why| Failure::refused(format!("the first line of standard input is not a valid channel: {why}"));
        Ok(Given {
            parsed: ChannelArgument::first_in(&text).map_err(refused)?,
            from_input: true,
            is_token_guessed: false,
        })
    }

    /// Returns `failure`, or the message `of_input` if the channel came from standard input.
    fn blame(&self, failure: Failure, of_input: &str) -> Failure {
        if self.from_input { Failure::refused(of_input) } else { failure }
    }
}

fn in_file(path: &str) -> Result<ChannelArgument, Failure> {
    let parsed = file::read(path).and_then(|text| ChannelArgument::first_in(&text));
    parsed.map_err(|why| Failure::usage(format!("cannot read CHANNEL from {path}: {why}")))
}

/// Resolves a token argument, which may be `@FILE`. If the file contains only a token, the parser returns that as the id.
fn token_in(argument: String) -> Result<String, Failure> {
    let Some(path) = file::path_in(&argument) else { return Ok(argument) };
    let parsed = file::read(path).and_then(|text| ChannelArgument::first_in(&text));
    let parsed = parsed.map_err(|why| Failure::usage(format!("cannot read TOKEN from {path}: {why}")))?;
    Ok(parsed.token.unwrap_or(parsed.id))
}

/// Whether a text has the characters of a channel name. The node checks the rest.
pub(crate) fn is_name(text: &str) -> bool {
    text.contains(':') && invalid_rest(text).is_none()
}

fn is_name_or_wildcard(text: &str) -> bool {
    is_name(&text.replace('*', "_"))
}

fn is_wildcard(text: &str) -> bool {
    text.contains('*') && is_name_or_wildcard(text)
}

/// Whether the argument after a name is its optional TOKEN, and not a message. In doubt it is, so that no secret is published.
fn looks_like_token(argument: &str) -> bool {
    let text = text::value(argument);
    let is_channel_token = text.len() >= 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_other_token =
        text.len() >= 16 && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._~+/=-".contains(&byte));
    text.is_empty() || is_channel_token || is_other_token || file::path_in(argument).is_some()
}

fn check_id(id: &str) -> Result<(), Failure> {
    match is_name_or_wildcard(id)
        || !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    {
        true => Ok(()),
        // The error quotes a segment, so it must not be part of a URL, which may have a token.
        false if !id.contains(':') || id.contains(['/', '?', '#']) => Err(Failure::usage(NOT_A_CHANNEL)),
        false => Err(match id.split(':').filter(|segment| *segment != "*").find_map(explain_invalid) {
            Some(why) => Failure::usage(format!("CHANNEL {why}")),
            None => Failure::usage(NOT_A_CHANNEL),
        }),
    }
}

/// Whether a text has the format of a JWT, or of a channel token with `digits` digits. A decimal number has neither.
fn has_token_format(token: &str, digits: usize) -> bool {
    let is_hex = token.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'));
    token.starts_with("eyJ") && token.split('.').count() == 3
        || is_hex && token.len() == digits && token.contains(char::is_alphabetic)
}

/// The pattern in the response to `GET /channels/{id}`. A newer node may have unknown ones.
pub(crate) fn pattern_in(description: &Value) -> Option<Pattern> {
    description.pointer("/data/pattern").and_then(Value::as_str).and_then(Pattern::parse)
}

impl Node {
    /// Checks that an argument which was guessed to be a token really is one. If it were a message, it would be lost silently,
    /// because the node ignores an invalid channel token when the API token is present.
    async fn confirm_token(&self, channel: &Channel, config: &Config) -> Result<(), Failure> {
        const ADVICE: &str = "If it is a message, put -- before it";
        if self.auth() == Some(&channel.token) {
            return Ok(());
        }
        let response = self.check_token(channel).await?;
        let problem: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let field = |name| problem.get(name).and_then(Value::as_str).unwrap_or_default();
        match (response.status, field("code")) {
            // The node checks the token before the rights, and before it looks for the channel.
            (200, _) | (403, "may-not-receive") | (404, "no-channel") => Ok(()),
            (401, "token-invalid" | "token-expired" | "token-revoked") => Err(Failure::refused(format!(
                "the argument after {} looks like a token, but the node returned 401: {} {ADVICE}",
                channel.id,
                field("detail")
            ))),
            // The node is unavailable, or WRS_AUTH_RESOURCES requires the API token for this request.
            _ if has_token_format(&channel.token, config.token_length) => {
                remark(&format!("warning: the argument after {} was read as its token. {ADVICE}", channel.id));
                Ok(())
            }
            (status, _) => {
                let why = match response.foreign() {
                    Failure::Refused(why) if !response.is_of_node() => why,
                    _ => format!("the node returned {status}"),
                };
                Err(Failure::refused(format!(
                    "cannot tell whether the argument after {} is a token ({why}). {ADVICE}. If it is a token, pass \
                     'NAME TOKEN' as one argument",
                    channel.id
                )))
            }
        }
    }

    /// Returns the channel's pattern, or `None` if the channel cannot be inspected or its pattern is unknown to this version.
    pub(crate) async fn pattern_of(&self, channel: &Channel) -> Option<Pattern> {
        pattern_in(&self.describe_channel(channel).await?)
    }

    /// Whether a channel has a history or is a work queue. Returns false if it cannot be inspected.
    pub(crate) async fn stores_messages(&self, channel: &Channel) -> bool {
        let has = |description: &Value, field| description.pointer(field).is_some_and(Value::is_object);
        self.describe_channel(channel)
            .await
            .is_some_and(|description| has(&description, "/data/history") || has(&description, "/data/queue"))
    }

    /// Whether a channel is a work queue, or `None` if it cannot be inspected.
    pub(crate) async fn is_work_queue(&self, channel: &Channel) -> Option<bool> {
        let description =
            within(LOOKUP_TIMEOUT, "the request", async { Ok(self.describe_channel(channel).await) }).await;
        Some(description.ok()??.pointer("/data/queue").is_some())
    }

    /// Runs `work` on a temporary channel, and deletes the channel whether or not `work` succeeds.
    pub(crate) async fn with_channel<T, F>(&self, pattern: &str, work: impl FnOnce(Channel) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let wanted = json!({"pattern": pattern, "timeout": TEMPORARY_TIMEOUT_MS}).to_string();
        let channel = Channel::created(&self.request("POST", "/channels", Some(&wanted)).await?.success()?)?;
        let path = format!("/channels/{}", channel.id);
        let id = channel.id.clone();
        let result = work(channel).await;
        let deleted = self.request("DELETE", &path, None).await.and_then(|response| response.success());
        if deleted.is_err() {
            remark(&format!(
                "could not delete channel {id}; it expires {TEMPORARY_TIMEOUT_MS} ms after its last message"
            ));
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_channel_is_reported_without_its_token() {
        for (id, token, part) in [
            ("", Some("s3cret"), "CHANNEL"),
            ("s3cret/../x", Some("s3cret"), "CHANNEL"),
            ("D679-05F5", Some("s3cret\r\nX: y"), "TOKEN"),
            ("D679-05F5", Some(""), "TOKEN"),
            ("D679-05F5", None, "TOKEN"),
        ] {
            let Err(Failure::Usage(why)) = Channel::new(id, token) else { panic!("{id}") };
            assert!(why.starts_with(part) && !why.contains("s3cret"), "{why}");
        }
        for (id, token) in [("D679-05F5", "s3cret"), ("\u{feff}D679-05F5", "s3cret\r\n"), ("\"D679-05F5\"", "'s3cret'")]
        {
            let channel = Channel::new(id, Some(token)).unwrap();
            assert_eq!((format!("{channel:?}").as_str(), channel.token.as_str()), ("D679-05F5 ***", "s3cret"));
        }
    }

    #[test]
    fn a_name_may_have_escapes_and_a_refusal_shows_the_missing_one() {
        assert!(Channel::new("user:jos!C3!A9", None).is_ok() && is_wildcard("user:org!3Aada:*"));
        let expected = r#"CHANNEL contains "é". Use segment(), which writes "josé" as "jos!C3!A9"."#;
        assert_eq!(Channel::new("user:josé", None), Err(Failure::usage(expected)));
        assert_eq!(check_id("room:1?token=secret"), Err(Failure::usage(NOT_A_CHANNEL)));
    }

    #[test]
    fn the_response_to_a_creation_names_a_channel() {
        let response = json!({"message": "", "token": "abc", "data": {"id": "D679-05F5"}});
        assert_eq!(Channel::created(&response), Channel::new("D679-05F5", Some("abc")));
        assert!(matches!(Channel::created(&json!([])), Err(Failure::Refused(_))));
    }
}
