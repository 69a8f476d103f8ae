//! An application's backend that responds to requests for rights from a table.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wrs_core::host::{UrlRequest, UrlResponse};

/// A valid `WRS_AUTHORIZE_SECRET`.
pub const AUTHORIZE_SECRET: &str = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
/// Both rights.
pub const BOTH: &[&str] = &["receive", "send"];

/// The rights of each user on each channel.
#[derive(Default, Debug)]
pub struct Memberships(BTreeMap<(String, String), &'static [&'static str]>);

impl Memberships {
    /// Replaces a user's rights on a channel.
    pub fn set(&mut self, user: &str, channel: &str, rights: &'static [&'static str]) {
        self.0.insert((user.to_owned(), channel.to_owned()), rights);
    }

    /// The body of the response to a request with this body.
    pub fn decide(&self, request: &[u8]) -> String {
        let request: Value = serde_json::from_slice(request).expect("the request is JSON");
        let text = |value: &Value| value.as_str().expect("a string").to_owned();
        let channels = request["data"]["channels"].as_array().expect("a list of channels").iter().map(text);
        let rights = |channel: String| Some((channel.clone(), self.0.get(&(text(&request["data"]["user"]), channel))?));
        json!({"may": channels.filter_map(rights).collect::<BTreeMap<_, _>>()}).to_string()
    }

    /// The response to a request of a shard.
    pub fn respond(&self, request: &UrlRequest) -> UrlResponse {
        UrlResponse { status: 200, retry_after: None, body: self.decide(&request.bytes[1]).into() }
    }
}
