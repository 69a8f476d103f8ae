//! Parses the CHANNEL argument: the output of `create`, a JSON response of the API, or a channel's URL.
//!
//! Errors never repeat the argument, because it may contain a token.

use serde_json::Value;
use wrs_core::unstable::codec::http::Query;
use wrs_core::unstable::text::{self, is_same_name};

use crate::base_url::{BaseUrl, CHANNELS};

/// The parts of a channel argument, not yet validated.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct ChannelArgument {
    /// The channel's id or name.
    pub(crate) id: String,
    /// The channel's token.
    pub(crate) token: Option<String>,
    /// The base URL of the channel's node.
    pub(crate) base_url: Option<BaseUrl>,
    /// The API token for this node.
    pub(crate) auth: Option<String>,
    /// Connection options, such as `echo=false`.
    pub(crate) options: Vec<String>,
}

impl ChannelArgument {
    /// Parses `ID`, `ID TOKEN`, JSON or a URL.
    ///
    /// # Errors
    /// A description of what is malformed.
    pub(crate) fn read(given: &str) -> Result<ChannelArgument, String> {
        let given = text::value(given);
        if given.starts_with('{') {
            return ChannelArgument::in_json(given);
        }
        if given.contains("://") {
            return ChannelArgument::in_url(given)
                .map_err(|why| format!("expected a channel URL, http(s)://HOST/channels/ID, but {why}"));
        }
        if given.contains('/') {
            return Err("a URL must start with http://, https://, ws:// or wss://".to_owned());
        }
        if given.split_whitespace().nth(2).is_some() {
            return Err("expected only ID TOKEN, but found more".to_owned());
        }
        Ok(ChannelArgument::from_fields(given))
    }

    /// Parses the channel at the start of a file or of standard input: the first line, or the JSON value that starts there.
    ///
    /// # Errors
    /// A description of what is malformed.
    pub(crate) fn first_in(text: &str) -> Result<ChannelArgument, String> {
        let text = text::trim(text);
        let line = text.lines().next().unwrap_or_default();
        match text.starts_with('{') {
            true => ChannelArgument::in_json(text),
            false if line.contains("://") => ChannelArgument::read(line),
            false => Ok(ChannelArgument::from_fields(line)),
        }
    }

    fn from_fields(line: &str) -> ChannelArgument {
        let mut words = line.split_whitespace().map(|word| text::value(word).to_owned());
        ChannelArgument { id: words.next().unwrap_or_default(), token: words.next(), ..ChannelArgument::default() }
    }

    /// Parses an API response that contains a channel, or a channel as printed by `list --json`. Text after the value is ignored.
    fn in_json(text: &str) -> Result<ChannelArgument, String> {
        let first = serde_json::Deserializer::from_str(text).into_iter::<Value>().next();
        let Some(Ok(response)) = first else {
            return Err("the JSON is malformed (check the shell quoting)".to_owned());
        };
        let id = response.pointer("/data/id").or_else(|| response.get("id")).and_then(Value::as_str);
        let id = id.ok_or("the JSON has no \"id\" field")?.to_owned();
        let token = response.get("token").and_then(Value::as_str).map(str::to_owned);
        Ok(ChannelArgument { id, token, ..ChannelArgument::default() })
    }

    /// Parses `…/channels/ID/connect?token=TOKEN`, or a link from the `/client` page: `…/client#id=ID&token=TOKEN`.
    fn in_url(url: &str) -> Result<ChannelArgument, &'static str> {
        let (address, fragment) = url.split_once('#').unwrap_or((url, ""));
        let (address, query) = address.split_once('?').unwrap_or((address, ""));
        let (base_url, path) = BaseUrl::split(address)?;
        // The page does not escape a plus sign in a token, and the query parser decodes it as a space.
        let parameter = |of: &str, name: &str| Query::new(of).first(name).map(|value| value.replace(' ', "+"));
        let auth = parameter(query, "auth");
        if let Some(id) = parameter(fragment, "id") {
            let base = path.strip_suffix("/client").unwrap_or(path);
            let token = parameter(fragment, "token");
            return Ok(ChannelArgument { id, token, base_url: Some(base_url.below(base)), auth, options: Vec::new() });
        }
        let segments: Vec<&str> = path.split('/').collect();
        let is_channels = |segment: &&str| CHANNELS.iter().any(|name| is_same_name(name, segment));
        let at = segments.iter().rposition(is_channels).ok_or("the path does not contain /channels/")?;
        let id = segments.get(at + 1).filter(|id| !id.is_empty()).ok_or("the channel id is missing")?;
        let base = segments.get(..at).unwrap_or_default().join("/");
        let of_connection = |pair: &&str| {
            let name = pair.split_once('=').map_or(*pair, |(name, _)| name);
            ["echo", "pull", "since"].iter().any(|option| is_same_name(option, name))
                && pair.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let options = query.split('&').filter(of_connection).map(str::to_owned).collect();
        let token = parameter(query, "token");
        let id = parameter(&format!("id={id}"), "id").unwrap_or_default();
        Ok(ChannelArgument { id, token, base_url: Some(base_url.below(&base)), auth, options })
    }
}

/// Whether the text is an incomplete JSON object, such as the first lines of `jq`'s output.
pub(crate) fn is_unfinished(text: &str) -> bool {
    text.trim_start().starts_with('{')
        && serde_json::from_str::<serde::de::IgnoredAny>(text).is_err_and(|error| error.is_eof())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "D679-05F5";

    fn read(text: &str) -> (String, Option<String>, Option<String>) {
        let parsed = ChannelArgument::read(text).unwrap_or_else(|why| panic!("{text}: {why}"));
        (parsed.id, parsed.token, parsed.base_url.map(|base_url| base_url.to_string()))
    }

    #[test]
    fn a_channel_is_accepted_in_every_notation() {
        let here = |base_url: &str| (ID.to_owned(), Some("85E9".to_owned()), Some(base_url.to_owned()));
        for (text, base_url) in [
            ("http://h:8080/channels/D679-05F5/connect?token=85E9", "http://h:8080"),
            ("ws://h/channel/D679-05F5/connect?echo=false&token=85E9", "http://h:80"),
            ("wss://example.org/relay/channels/D679-05F5/connect?token=85%459", "https://example.org:443/relay"),
            ("https://h/relay/client#id=D679-05F5&token=85E9", "https://h:443/relay"),
            (" \"http://h/Channels/D679-05F5?TOKEN=85E9\"\r\n", "http://h:80"),
        ] {
            assert_eq!(read(text), here(base_url), "{text}");
        }
        for text in [
            "D679-05F5 85E9\n",
            "'D679-05F5 85E9'",
            r#"{"message":"Success","token":"85E9","data":{"id":"D679-05F5"}}"#,
            r#"{"id":"D679-05F5","token":"85E9"}"#,
        ] {
            assert_eq!(read(text), (ID.to_owned(), Some("85E9".to_owned()), None), "{text}");
        }
        assert_eq!(read(ID), (ID.to_owned(), None, None));
        assert_eq!(read("https://h/channels/D679-05F5").1, None);
    }

    #[test]
    fn a_url_also_carries_credentials_and_options() {
        let url = "ws://h/channels/D679-05F5/connect?token=1&auth=a+b%2Bc&pull=false&since=all&x=1";
        let parsed = ChannelArgument::read(url).unwrap_or_default();
        assert_eq!(
            (parsed.auth.as_deref(), parsed.options),
            (Some("a+b+c"), vec!["pull=false".to_owned(), "since=all".to_owned()])
        );
    }

    #[test]
    fn a_file_begins_with_its_channel() {
        for text in
            ["\u{feff}\r\nD679-05F5 1 more\r\nrest", "{\n\"token\": \"1\",\n\"data\": {\"id\": \"D679-05F5\"}\n}\nrest"]
        {
            let parsed = ChannelArgument::first_in(text).unwrap_or_default();
            assert_eq!((parsed.id.as_str(), parsed.token.as_deref()), (ID, Some("1")), "{text}");
        }
    }

    #[test]
    fn an_invalid_channel_is_refused_without_showing_its_token() {
        for text in [
            "http://h/channels?token=s3cret",
            "http://h/channels/?token=s3cret",
            "http://u:s3cret@h/channels/1",
            "ftp://h/channels/s3cret",
            "{\"token\":\"s3cret\"}",
            "{\"token\":\"s3cret\"",
            "D679-05F5 s3cret s3cret",
            "h:8080/channels/D679-05F5/connect?token=s3cret",
        ] {
            let why = ChannelArgument::read(text).err().unwrap_or_default();
            assert!(!why.is_empty() && !why.contains("s3cret"), "{text}: {why}");
        }
    }

    #[test]
    fn multiline_json_is_read_to_its_end() {
        assert!(is_unfinished("{") && is_unfinished("{\"a\":\n") && !is_unfinished("{}") && !is_unfinished("D679"));
        assert!(!is_unfinished("{a"), "malformed JSON does not count as unfinished");
    }
}
