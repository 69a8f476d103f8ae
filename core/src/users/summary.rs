//! What an operator is shown of a namespace.

use serde::Serialize;

use super::backend::{Endpoint, EndpointSummary};
use super::namespaces::{Directions, Namespace};
use super::rules::Rules;
use super::survey::Differing;
use crate::model::catalogue::Catalogue;
use crate::model::pattern::Pattern;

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
        let settings = &namespace.settings;
        let is_work_queue = settings.pattern == Some(Pattern::WorkQueue);
        let is_durable = settings.durable.unwrap_or(is_work_queue);
        NamespaceSummary {
            name,
            pattern: settings.pattern.map(Pattern::as_str),
            history: !is_work_queue && (is_durable || settings.history.flatten().is_some()),
            durable: is_durable,
            closable: settings.closable.unwrap_or_default(),
            presence: settings.presence.unwrap_or_default(),
            presence_state: settings.presence_state.unwrap_or_default(),
            shared: settings.shared,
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
