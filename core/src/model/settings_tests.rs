//! Tests of every row in the table of settings, and the examples with which other modules test their part.

use super::channel::Channel;
use super::inheritance::Comparison;
use super::name::ChannelName;
use super::settings::{PartialSettings, SETTING_NAMES, SETTINGS};
use super::settings_table::Setting;
use crate::auth::admission::TokenHash;
use crate::base::random::Random;
use crate::codec::members;

const SEND_BUFFER_MAX: usize = 1 << 20;
const PLAIN: &str = r#"{"pattern":"pub-sub"}"#;

fn parse(body: &str) -> PartialSettings {
    let texts = members::read(body.as_bytes(), false, SETTING_NAMES).unwrap();
    PartialSettings::parse(&SETTING_NAMES, &texts, super::settings::Context::new(SEND_BUFFER_MAX, None)).unwrap()
}

/// The channel that first use creates in a namespace.
fn on_use(namespace: &PartialSettings) -> Channel {
    PartialSettings::default().complete(Some(namespace)).unwrap()
}

/// Each setting, with the channel that its example creates. That has a name only if the setting needs one.
pub(crate) fn examples() -> impl Iterator<Item = (&'static Setting, Channel)> {
    SETTINGS.iter().map(|setting| {
        let mut channel = parse(setting.example).complete(None).unwrap();
        channel.name = ChannelName::parse("room:1").ok().filter(|_| setting.needs_name);
        channel.token = TokenHash::of("t");
        channel.draw_storage_key(&mut Random::from_key([1; 32]));
        (setting, channel)
    })
}

#[test]
fn every_setting_reaches_the_channel_and_counts_as_a_difference() {
    let plain = parse(PLAIN).complete(None).unwrap();
    for (setting, channel) in examples() {
        assert!(channel.differences(&plain, SEND_BUFFER_MAX).contains(&setting.name), "{}", setting.name);
    }
}

#[test]
fn every_setting_is_inherited_from_a_namespace() {
    let plain = on_use(&parse(PLAIN));
    for setting in SETTINGS {
        let inherited = on_use(&parse(setting.example));
        assert!(inherited.differences(&plain, SEND_BUFFER_MAX).contains(&setting.name), "{}", setting.name);
    }
}

#[test]
fn an_update_keeps_every_setting_that_it_omits() {
    for (setting, channel) in examples() {
        let updated = PartialSettings::default().update(&channel, None).unwrap();
        assert_eq!(updated.differences(&channel, SEND_BUFFER_MAX), [""; 0], "{}", setting.name);
    }
}

#[test]
fn a_channel_from_first_use_follows_every_edit_of_its_namespace() {
    for setting in SETTINGS {
        for (before, after) in [(PLAIN, setting.example), (setting.example, PLAIN)] {
            let (mut old, namespace) = (on_use(&parse(before)), parse(after));
            old.name = ChannelName::parse("room:a").ok();
            let difference = Comparison::new(&namespace, SEND_BUFFER_MAX).difference(&old);
            let is_converted = setting.name == "durable" && before == PLAIN;
            assert_eq!(difference.fields.contains(&setting.name), !is_converted, "from {before} to {after}");
            let new = match difference.needs_recreation {
                _ if is_converted => old.converted(&namespace),
                true => PartialSettings::default().replacement(&old, &namespace).unwrap(),
                false => PartialSettings::default().update(&old, Some(&namespace)).unwrap(),
            };
            assert_eq!(new.differences(&on_use(&namespace), SEND_BUFFER_MAX), [""; 0], "from {before} to {after}");
        }
    }
}

#[test]
fn every_setting_needs_the_version_that_introduced_it() {
    for (setting, channel) in examples() {
        let needs = channel.since();
        assert_eq!(channel.is_basic(), needs <= 2, "{}", setting.name);
        match setting.name {
            "pattern" | "clientLimit" | "timeout" => assert_eq!(needs, 1),
            "history" => assert_eq!(needs, 2),
            "presence" | "slow" | "sendBuffer" => assert_eq!(needs, 5),
            "closable" | "durable" | "queue" => assert_eq!(needs, 6),
            "presenceState" => assert_eq!(needs, 7),
            name => assert!(needs > crate::settings::PROTOCOL_MIN, "the previous release cannot read {name}"),
        }
    }
}

#[test]
fn the_openapi_document_has_every_setting() {
    let document = crate::documents::openapi();
    let has = |schema: &str, field: &str| document["components"]["schemas"][schema]["properties"].get(field).is_some();
    for Setting { name, needs_name, fields, .. } in SETTINGS {
        assert!(has("NamedChannel", name), "NamedChannel lacks {name}");
        assert!(has("Channel", name), "Channel lacks {name}");
        assert_eq!(has("NewChannel", name), !needs_name, "{name} in NewChannel");
        let is_fixed = matches!(*name, "pattern" | "durable");
        assert_eq!(has("ChannelUpdate", name), !is_fixed, "{name} in ChannelUpdate");
        let schema = name[..1].to_uppercase() + &name[1..];
        for field in *fields {
            assert!(has(&schema, field), "{schema} lacks {field}");
        }
    }
}

#[test]
fn the_manual_lists_every_setting() {
    let page = crate::documents::read("docs/channels.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix('|'));
    let first_column: String = rows.filter_map(|row| row.split('|').next()).collect();
    for name in SETTING_NAMES {
        assert!(first_column.contains(&format!("`{name}`")), "docs/channels.md lacks {name}");
    }
}
