//! Log events about webhooks. They name an endpoint's host, but not its path, which is often a secret.

use crate::base::id::ChannelId;
use crate::base::throttle::Throttle;
use crate::broker::bus::Bus;
use crate::model::catalogue::Removal;
use crate::telemetry::event::Event;
use crate::webhook::{HookChange, HookId};

/// The most lines about deliveries that a shard logs in ten seconds.
const LINES_MAX: u32 = 100;

/// What has happened to a webhook's delivery.
pub(in crate::broker) enum DeliveryEvent {
    /// A request has failed for another reason than the one before it.
    Failed(String),
    Recovered,
    /// Messages have expired before their delivery.
    Gap(Option<u64>),
}

#[derive(Debug, Default)]
pub(in crate::broker) struct WebhookLog {
    throttle: Throttle<LINES_MAX>,
}

fn label(bus: &Bus, channel: ChannelId) -> String {
    match bus.catalogue.name_of(channel) {
        Some(name) => name.to_string(),
        None => channel.display(bus.config.id_length).to_string(),
    }
}

impl WebhookLog {
    pub(in crate::broker) fn record(&mut self, bus: &mut Bus, channel: ChannelId, id: HookId, event: DeliveryEvent) {
        let Some(suppressed) = self.throttle.admit(bus.now) else { return };
        if suppressed > 0 {
            bus.out.log(Event::WebhookLinesSuppressed { times: suppressed });
        }
        let host = bus.catalogue.hooks().get(channel, id).map(|hook| hook.url.authority()).unwrap_or_default();
        let (channel, hook) = (label(bus, channel), id.to_string());
        bus.out.log(match event {
            DeliveryEvent::Failed(reason) => Event::WebhookFailed { channel, hook, host, reason },
            DeliveryEvent::Recovered => Event::WebhookRecovered { channel, hook, host },
            DeliveryEvent::Gap(lost) => Event::WebhookGap { channel, hook, lost },
        });
    }
}

/// Logs a committed change that the endpoint's responses have caused.
pub(in crate::broker) fn record_change(bus: &mut Bus, channel: ChannelId, id: HookId, change: &HookChange) {
    let (channel, hook) = (label(bus, channel), id.to_string());
    bus.out.log(match change {
        HookChange::Gone(_) => Event::WebhookDeleted { channel, hook, reason: "the endpoint responded with 410" },
        HookChange::Disable(_) => Event::WebhookDisabled { channel, hook, reason: "requests have failed for a day" },
        HookChange::Create(_) | HookChange::Replace { .. } | HookChange::Delete => return,
    });
}

/// Logs the webhooks of a channel that is about to be removed.
pub(in crate::broker) fn record_removal(bus: &mut Bus, channel: ChannelId, why: Removal) {
    let reason = match why {
        Removal::Deleted => "its channel was deleted",
        Removal::TimedOut => "its channel has expired",
        Removal::Converted => return,
    };
    for (id, _) in bus.catalogue.hooks().of(channel) {
        bus.out.log(Event::WebhookDeleted { channel: label(bus, channel), hook: id.to_string(), reason });
    }
}
