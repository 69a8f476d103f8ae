//! What an operator is shown of a namespace.

use serde::Serialize;

use super::backend::{Endpoint, EndpointSummary};
use super::namespaces::{Directions, Namespace};
use super::rules::Rules;
use super::scan::Differing;
use crate::model::catalogue::Catalogue;
use crate::model::pattern::Pattern;
use crate::model::settings::PartialSettings;

/// A row of `GET /namespaces`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NamespaceSummary<'a> {
    name: &'a str,
    /// Without a pattern, channels are not created on first use.
    pattern: Option<&'static str>,
    history: bool,
    durable: bool,
    closable: bool,
    presence: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    presence_state: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shared: bool,
    wildcards: bool,
    bridge: Option<&'static str>,
    channels: u64,
    /// Present on request.
    #[serde(skip_serializing_if = "Option::is_none")]
    differing: Option<Differing>,
    max_channels: u64,
    allow: &'a Rules,
    authorize: Option<EndpointSummary<'a>>,
}

impl<'a> NamespaceSummary<'a> {
    pub(crate) fn new(
        name: &'a str,
        namespace: &'a Namespace,
        catalogue: &Catalogue,
        differing: Option<Differing>,
    ) -> Self {
        // The summary shows the features, but not the limits.
        let PartialSettings {
            pattern,
            client_limit: _,
            timeout_ms: _,
            history,
            presence,
            presence_state,
            slow: _,
            send_buffer: _,
            closable,
            durable,
            queue: _,
            shared,
        } = namespace.settings;
        let is_work_queue = pattern == Some(Pattern::WorkQueue);
        let is_durable = durable.unwrap_or(is_work_queue);
        NamespaceSummary {
            name,
            pattern: pattern.map(Pattern::as_str),
            history: !is_work_queue && (is_durable || history.flatten().is_some()),
            durable: is_durable,
            closable: closable.unwrap_or_default(),
            presence: presence.unwrap_or_default(),
            presence_state: presence_state.unwrap_or_default(),
            shared,
            wildcards: namespace.wildcards.is_some(),
            bridge: match namespace.bridge {
                Directions { is_in: true, is_out: true } => Some("both"),
                Directions { is_in: true, .. } => Some("in"),
                Directions { is_out, .. } => is_out.then_some("out"),
            },
            channels: catalogue.namespace_len(name),
            differing,
            max_channels: namespace.max_channels,
            allow: &namespace.rules,
            authorize: namespace.authorize.as_ref().map(Endpoint::summary),
        }
    }

    pub(crate) fn name(&self) -> &'a str {
        self.name
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::settings::SETTINGS;
    use crate::settings::Config;
    use crate::users::namespaces::Namespaces;

    #[test]
    fn the_openapi_document_has_the_settings_that_a_summary_shows() {
        let document = crate::documents::openapi();
        let documented = &document["components"]["schemas"]["Namespace"]["properties"];
        for setting in SETTINGS {
            let json = format!(r#"{{"room":{}}}"#, setting.example);
            let all = Namespaces::parse(json.as_bytes(), &Config::default()).unwrap();
            let summary = NamespaceSummary::new("room", all.get("room").unwrap(), &Catalogue::new(), None);
            let is_shown = serde_json::to_value(summary).unwrap().get(setting.name).is_some();
            assert_eq!(is_shown, documented.get(setting.name).is_some(), "{}", setting.name);
        }
    }
}
