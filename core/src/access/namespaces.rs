//! `WRS_NAMESPACES`: the channel settings and the rules for each first segment of a channel name.

use std::collections::BTreeMap;

use super::json::Node;
use super::rules::Rules;
use crate::base::text::{self, shorten};
use crate::config::{BridgeSettings, BridgeSystem, Config, Options};
use crate::model::name::{ChannelName, NAME_BYTES_MAX, is_segment};
use crate::model::pattern::Pattern;
use crate::model::settings::{HISTORY_FIELDS, PartialSettings, QUEUE_FIELDS};

/// The size limit of `WRS_NAMESPACES`.
pub const NAMESPACES_BYTES_MAX: usize = 1 << 20;
const MAX_CHANNELS_DEFAULT: u64 = 100_000;

/// The directions in which a namespace's messages cross the bridge.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Directions {
    pub(crate) is_in: bool,
    pub(crate) is_out: bool,
}

impl Directions {
    fn parse(node: &Node, settings: &PartialSettings) -> Result<Self, String> {
        if settings.pattern != Some(Pattern::PubSub) || settings.is_work_queue {
            return Err(node.error("requires \"pattern\":\"pub-sub\""));
        }
        node.read("\"in\", \"out\" or \"both\"", |text| {
            let (is_in, is_out) = (matches!(text, "in" | "both"), matches!(text, "out" | "both"));
            (is_in || is_out).then_some(Directions { is_in, is_out })
        })
    }
}

/// One namespace.
#[derive(Clone, Debug)]
pub(crate) struct Namespace {
    /// The defaults of its channels. With a pattern, they are created on first use.
    pub(crate) settings: PartialSettings,
    pub(crate) max_channels: u64,
    pub(super) rules: Rules,
    bridge: Directions,
}

impl Namespace {
    fn parse(name: &str, node: &Node, config: &Config) -> Result<Self, String> {
        let [a, b, c, d, e, f, g, h, i, j] = PartialSettings::FIELDS;
        let fields = node.fields([a, b, c, d, e, f, g, h, i, j, "maxChannels", "allow", "bridge"])?;
        let [settings @ .., max_channels, allow, bridge] = fields.map(|field| field.and_then(Node::non_null));
        // A request may have unknown fields in `history`, but a misspelled limit in a file must not go unnoticed.
        if let [_, _, _, Some(history), ..] = &settings
            && history.is_object()
        {
            history.fields(HISTORY_FIELDS)?;
        }
        if let [.., Some(queue)] = &settings
            && queue.is_object()
        {
            queue.fields(QUEUE_FIELDS)?;
        }
        let texts = settings.map(|field| field.map(|field| field.text()));
        let settings = PartialSettings::parse(texts, config.send_buffer_bytes_max).map_err(|why| node.error(why))?;
        // Without a pattern, the other settings can only be checked against the pattern of each channel.
        let pattern = settings.pattern.or(Some(Pattern::PubSub));
        let is_work_queue = settings.is_work_queue || (settings.pattern.is_none() && settings.queue.is_some());
        PartialSettings { pattern, is_work_queue, ..settings }.complete(None).map_err(|why| node.error(why))?;
        let count = |node: Node| node.read("a whole number of at least 1", |it| text::whole(it).filter(|n| *n > 0));
        Ok(Namespace {
            bridge: bridge.map_or(Ok(Directions::default()), |bridge| Directions::parse(&bridge, &settings))?,
            settings,
            max_channels: max_channels.map_or(Ok(MAX_CHANNELS_DEFAULT), count)?,
            rules: allow.map_or(Ok(Rules::default()), |allow| Rules::parse(name, &allow))?,
        })
    }
}

/// All namespaces of a node.
#[derive(Clone, Default, Debug)]
pub(crate) struct Namespaces(BTreeMap<String, Namespace>);

impl Namespaces {
    /// The namespaces at start-up. [`prepare`](super::prepare) reports errors in them. Here, an error allows nothing.
    pub(crate) fn of(options: &Options, config: &Config) -> Self {
        let json = options.namespaces.json.as_ref();
        let namespaces = json.and_then(|json| Namespaces::parse(json.as_bytes(), config).ok());
        namespaces
            .filter(|all| all.check_bridge(options.bridge().map(BridgeSettings::system)).is_ok())
            .unwrap_or_default()
    }

    pub(super) fn parse(bytes: &[u8], config: &Config) -> Result<Self, String> {
        if bytes.len() > NAMESPACES_BYTES_MAX {
            return Err(format!("the file exceeds {} MiB", NAMESPACES_BYTES_MAX >> 20));
        }
        let json = text::decode(bytes).map_err(|why| why.to_string())?;
        let mut namespaces = BTreeMap::new();
        for (name, node) in Node::root(&json)?.entries()? {
            if !is_segment(&name) || name.len() + ":x".len() > NAME_BYTES_MAX {
                let rule =
                    "it is the part of a channel name before the first colon, made of A-Z a-z 0-9 _ - . @ | = + ~";
                return Err(format!("invalid namespace {:?}: {rule}", shorten(&name)));
            }
            let namespace = Namespace::parse(&name, &node, config)?;
            namespaces.insert(name, namespace);
        }
        Ok(Namespaces(namespaces))
    }

    pub(crate) fn get(&self, namespace: &str) -> Option<&Namespace> {
        self.0.get(namespace)
    }

    pub(crate) fn bridge(&self, name: &ChannelName) -> Directions {
        self.get(name.namespace()).map(|namespace| namespace.bridge).unwrap_or_default()
    }

    pub(super) fn is_any_bridged(&self) -> bool {
        self.0.values().any(|namespace| namespace.bridge != Directions::default())
    }

    /// Redis returns a node's own messages without a mark, so a channel with both directions would get them twice.
    pub(super) fn check_bridge(&self, system: Option<BridgeSystem>) -> Result<(), String> {
        match self.iter().find(|(_, namespace)| namespace.bridge.is_in && namespace.bridge.is_out) {
            Some((name, _)) if system == Some(BridgeSystem::Redis) => {
                Err(format!("{name}.bridge must be \"in\" or \"out\" with Redis; \"both\" requires NATS"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Namespace)> {
        self.0.iter().map(|(name, namespace)| (name.as_str(), namespace))
    }
}
