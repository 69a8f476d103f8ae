//! `WRS_NAMESPACES`: the channel settings and the rules for each first segment of a channel name.

use std::collections::BTreeSet;

use super::backend::Endpoint;
use super::claim_names::claim_read_by;
use super::digest;
use super::json::Node;
use super::rules::Rules;
use crate::auth::channel_pattern::ClaimPath;
use crate::auth::grant::Denied;
use crate::auth::identity::{Identity, StrayClaim, TokenError};
use crate::base::boxed_map::BoxedMap;
use crate::base::error_list::ErrorList;
use crate::base::name_table::NameTable;
use crate::base::text::{self, shorten};
use crate::model::channel::Channel;
use crate::model::feed::Feed;
use crate::model::name::{CHARACTERS, ChannelName, NAME_BYTES_MAX, is_segment};
use crate::model::pattern::Pattern;
use crate::model::settings::{Context, PartialSettings, SETTING_NAMES, SETTINGS, Scope};
use crate::settings::{BridgeSettings, BridgeSystem, Config};

/// The size limit of `WRS_NAMESPACES`.
pub const NAMESPACES_BYTES_MAX: usize = 1 << 20;
const MAX_CHANNELS_DEFAULT: u64 = 100_000;
const MAX_SNAPSHOT_DEFAULT: u64 = 10_000;
const MAX_SNAPSHOT_MAX: u64 = 1_000_000;

/// The directions in which a namespace's messages cross the bridge.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Directions {
    pub(crate) is_in: bool,
    pub(crate) is_out: bool,
}

impl Directions {
    fn parse(node: &Node, settings: &PartialSettings) -> Result<Self, String> {
        if settings.pattern != Some(Pattern::PubSub) {
            return Err(node.error("requires \"pattern\":\"pub-sub\""));
        }
        node.read("\"in\", \"out\" or \"both\"", |text| {
            let (is_in, is_out) = (matches!(text, "in" | "both"), matches!(text, "out" | "both"));
            (is_in || is_out).then_some(Directions { is_in, is_out })
        })
    }
}

/// A quota that has a default for some clients.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Quota {
    #[default]
    Unset,
    Lifted,
    Limit(u64),
}

impl Quota {
    fn parse(node: Option<Node>, expected: &str, read: fn(&str) -> Option<u64>) -> Result<Self, String> {
        let read = |given: &str| match text::value(given) {
            "-1" => Some(Quota::Lifted),
            _ => read(given).filter(|limit| *limit > 0).map(Quota::Limit),
        };
        node.map_or(Ok(Quota::Unset), |node| node.read(&format!("{expected}, or -1 for no limit"), read))
    }

    /// The limit for a client that has this default.
    #[inline]
    pub(crate) fn or(self, default: Option<u64>) -> Option<u64> {
        match self {
            Quota::Unset => default,
            Quota::Lifted => None,
            Quota::Limit(limit) => Some(limit),
        }
    }

    /// The limit that the namespace sets.
    pub(crate) fn limit(self) -> Option<u64> {
        self.or(None)
    }
}

/// The quotas of a namespace. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct NamespaceLimits {
    /// The channels that one user has created by first use.
    pub(crate) channels_per_user: Option<u64>,
    /// The bytes of its durable channels, as `WRS_MAX_STORAGE` counts them.
    pub(crate) storage: Option<u64>,
    pub(crate) message_size: Quota,
    /// One user's messages per second on a node.
    pub(crate) message_rate: Quota,
}

/// What applies to the wildcard subscriptions in a namespace.
#[derive(Clone, Debug)]
pub(crate) struct WildcardSettings {
    /// The most names that a snapshot examines.
    pub(crate) snapshot_max: u64,
    /// A channel with the namespace's settings.
    pub(crate) defaults: Channel,
}

impl WildcardSettings {
    fn parse(switch: Option<Node>, snapshot: Option<Node>, defaults: Channel) -> Result<Option<Self>, String> {
        let is_on = switch.as_ref().map_or(Ok(false), |node| node.read("true or false", text::switch))?;
        let Some(switch) = switch.filter(|_| is_on) else {
            return snapshot.map_or(Ok(None), |node| Err(node.error("requires \"wildcards\":true")));
        };
        if defaults.pattern != Pattern::PubSub {
            return Err(switch.error("requires \"pattern\":\"pub-sub\""));
        }
        let count = |text: &str| text::whole(text).filter(|count| (1..=MAX_SNAPSHOT_MAX).contains(count));
        let snapshot_max = snapshot.map(|node| node.read("a whole number from 1 to 1000000", count)).transpose()?;
        Ok(Some(WildcardSettings { snapshot_max: snapshot_max.unwrap_or(MAX_SNAPSHOT_DEFAULT), defaults }))
    }
}

/// One namespace.
#[derive(Clone, Debug)]
pub(crate) struct Namespace {
    /// The defaults of its channels. With a pattern, they are created on first use.
    pub(crate) settings: PartialSettings,
    /// The channel that first use creates, without a name.
    on_use: Option<Channel>,
    pub(crate) max_channels: u64,
    pub(crate) limits: NamespaceLimits,
    pub(super) rules: Rules,
    pub(super) authorize: Option<Endpoint>,
    pub(super) bridge: Directions,
    /// `None` unless it allows wildcards.
    pub(crate) wildcards: Option<WildcardSettings>,
}

impl Namespace {
    /// Adds every error to `errors`, which must be empty. After an error, the result is fit only for further checks.
    fn parse(name: &str, node: &Node, config: &Config, errors: &mut ErrorList) -> Self {
        let misplaced = |field: &str| {
            matches!(field, "concurrency" | "rate")
                .then(|| format!("{field} belongs inside queue, as in queue = {{ concurrency = 20, rate = \"10/s\" }}"))
        };
        const FIELDS: [&str; Scope::Named.count() + 11] = Scope::Named.fields(&[
            "maxChannels",
            "allow",
            "authorize",
            "bridge",
            "maxChannelsPerUser",
            "maxStorage",
            "maxMessageSize",
            "maxMessageRate",
            "wildcards",
            "maxSnapshot",
            "shared",
        ]);
        let [
            settings @ ..,
            max_channels,
            allow,
            authorize,
            bridge,
            per_user,
            storage,
            message_size,
            message_rate,
            wildcards,
            max_snapshot,
            shared,
        ] = node.known_fields(FIELDS, misplaced, errors).map(|field| field.and_then(Node::non_null));
        let context = Context::new(config.send_buffer_bytes_max, None);
        let settings = parse_settings(node, &settings, context, errors);
        // A misspelled or invalid setting would make the fields that depend on it look wrong too.
        let checked = settings.filter(|_| errors.is_empty());
        let checked =
            checked.and_then(|settings| errors.check(complete(node, settings, shared, bridge.is_some(), config)));
        let wildcards = checked.as_ref().and_then(|(_, defaults)| {
            errors.check(WildcardSettings::parse(wildcards, max_snapshot, defaults.clone()))?
        });
        let bridge = checked.as_ref().and_then(|(settings, _)| errors.check(Directions::parse(&bridge?, settings)));
        let settings = checked.map(|(settings, _)| settings).unwrap_or_default();

        const COUNT: &str = "a whole number of at least 1";
        const SIZE: &str = "a size such as \"64KiB\"";
        let mut quota = |node, expected, read| errors.check(Quota::parse(node, expected, read)).unwrap_or_default();
        let limits = NamespaceLimits {
            channels_per_user: quota(per_user, COUNT, text::whole).limit(),
            storage: quota(storage, SIZE, text::size).limit(),
            message_size: quota(message_size, SIZE, text::size),
            message_rate: quota(message_rate, COUNT, text::whole),
        };
        let count = |node: Node| node.read(COUNT, |given| text::whole(given).filter(|n| *n > 0));
        let user = ClaimPath::new(&config.jwt.user_claim);
        Namespace {
            limits,
            wildcards,
            bridge: bridge.filter(|_| !config.is_test_server).unwrap_or_default(),
            settings,
            on_use: PartialSettings::default().complete(Some(&settings)).ok(),
            max_channels: max_channels.and_then(|node| errors.check(count(node))).unwrap_or(MAX_CHANNELS_DEFAULT),
            rules: allow.and_then(|allow| errors.check(Rules::parse(name, &allow, &user))).unwrap_or_default(),
            authorize: authorize.and_then(|node| errors.check(Endpoint::parse(&node))),
        }
    }
}

/// Parses the channel settings of a namespace. `values` is in the order of [`SETTINGS`].
fn parse_settings(
    node: &Node,
    values: &[Option<Node>],
    context: Context<'_>,
    errors: &mut ErrorList,
) -> Option<PartialSettings> {
    let mut texts: Vec<_> = values.iter().map(|value| value.as_ref().map(Node::text)).collect();
    for (((setting, name), value), text) in SETTINGS.iter().zip(SETTING_NAMES).zip(values).zip(&mut texts) {
        // A request may have unknown fields in `history`, but a misspelled limit in a file must not go unnoticed.
        let object = value.as_ref().filter(|value| value.is_object() && !setting.fields.is_empty());
        let checked = object.map_or(Ok(()), |object| object.check_fields(setting.fields)).and_then(|()| {
            PartialSettings::parse(&[name], std::slice::from_ref(text), context).map_err(|why| node.error(why))
        });
        if errors.check(checked).is_none() {
            *text = None;
        }
    }
    errors.check(PartialSettings::parse(&SETTING_NAMES, &texts, context).map_err(|why| node.error(why)))
}

/// Applies `shared` to the settings of a namespace, and checks them against each other. Also returns a channel that has them.
fn complete(
    node: &Node,
    mut settings: PartialSettings,
    shared: Option<Node>,
    has_bridge: bool,
    config: &Config,
) -> Result<(PartialSettings, Channel), String> {
    if let Some(shared) = &shared
        && shared.read("true or false", text::switch)?
    {
        settings = settings.into_shared().map_err(|why| shared.error(why))?;
        if has_bridge {
            return Err(shared.error("cannot be combined with \"bridge\""));
        }
        // A test server has no engine, so the history that `shared` implies stays in its memory.
        settings.shared = !config.is_test_server;
    }
    // Without a pattern, the other settings can only be checked against the pattern of each channel.
    let pattern =
        settings.pattern.or(Some(if settings.queue.is_some() { Pattern::WorkQueue } else { Pattern::PubSub }));
    Ok((settings, PartialSettings { pattern, ..settings }.complete(None).map_err(|why| node.error(why))?))
}

/// All namespaces of a node.
#[derive(Clone, Default, Debug)]
pub(crate) struct Namespaces {
    by_name: NameTable<Namespace>,
    /// The claims that any rule reads.
    read_claims: BTreeSet<StrayClaim>,
    digest: u64,
    /// The namespaces whose pattern is unknown because of an error. There are none outside the checks before a start.
    unknown: Unknown,
}

#[derive(Clone, Default, Debug)]
enum Unknown {
    #[default]
    None,
    These(BTreeSet<String>),
    All,
}

fn claims_read_by_settings(config: &Config) -> impl Iterator<Item = StrayClaim> {
    let paths = config.jwt.info_claims.iter().chain([&config.jwt.user_claim]);
    paths.filter_map(|path| claim_read_by(&ClaimPath::new(path)))
}

impl Namespaces {
    pub(crate) fn limits(&self) -> impl Iterator<Item = (&str, NamespaceLimits)> {
        self.iter().map(|(name, namespace)| (name, namespace.limits))
    }

    /// The namespaces at start-up. [`prepare`](super::prepare) reports errors in them. Here, an error allows nothing.
    pub(crate) fn of(config: &Config) -> Self {
        let json = config.namespaces.json.as_ref();
        let namespaces = json.and_then(|json| Namespaces::parse(json.as_bytes(), config).ok());
        namespaces
            .filter(|all| all.check_bridge(config.bridge.as_ref().map(BridgeSettings::system)).is_ok())
            .filter(|all| all.check_engine(config.engine.is_some()).is_ok())
            .unwrap_or_else(|| Namespaces { read_claims: claims_read_by_settings(config).collect(), ..Self::default() })
    }

    pub(super) fn parse(bytes: &[u8], config: &Config) -> Result<Self, String> {
        let mut errors = ErrorList::default();
        let namespaces = Namespaces::parse_with_errors(bytes, config, &mut errors)?;
        errors.finish(namespaces)
    }

    /// Adds the errors in single namespaces to `errors`. After such an error, the result is fit only for further checks.
    pub(super) fn parse_with_errors(bytes: &[u8], config: &Config, errors: &mut ErrorList) -> Result<Self, String> {
        if bytes.len() > NAMESPACES_BYTES_MAX {
            return Err(format!("the file exceeds {} MiB", NAMESPACES_BYTES_MAX >> 20));
        }
        let json = text::decode(bytes).map_err(|why| why.to_string())?;
        let (mut namespaces, mut unknown) = (BoxedMap::new(), BTreeSet::new());
        for (name, node) in Node::root(&json)?.entries()? {
            if !is_segment(&name) || name.len() + ":x".len() > NAME_BYTES_MAX {
                let rule = format!("it is the part of a channel name before the first colon, made of {CHARACTERS}");
                errors.add(format!("invalid namespace {:?}: {rule}", shorten(&name)));
                continue;
            }
            let mut own = ErrorList::default();
            let namespace = Namespace::parse(&name, &node, config, &mut own);
            if errors.check(own.finish(())).is_none() && namespace.settings.pattern.is_none() {
                unknown.insert(name.clone());
            }
            namespaces.insert(name, namespace);
        }
        let paths = namespaces.values().flat_map(|namespace: &Namespace| namespace.rules.claims());
        let read_claims = paths.filter_map(claim_read_by).chain(claims_read_by_settings(config)).collect();
        let (digest, unknown) = (digest::of_namespaces(&json), Unknown::These(unknown));
        Ok(Namespaces { by_name: namespaces.into_iter().collect(), read_claims, digest, unknown })
    }

    /// Stands for namespaces that could not be read at all.
    pub(super) fn unreadable() -> Self {
        Namespaces { unknown: Unknown::All, ..Self::default() }
    }

    /// Whether an error hides the pattern of a namespace.
    pub(super) fn is_unknown(&self, namespace: &str) -> bool {
        match &self.unknown {
            Unknown::None => false,
            Unknown::These(names) => names.contains(namespace),
            Unknown::All => true,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// The digest by which nodes compare their namespaces.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn get(&self, namespace: &str) -> Option<&Namespace> {
        self.by_name.get(namespace)
    }

    /// Refuses a token with a stray claim that neither a rule nor any backend reads.
    #[inline]
    pub(super) fn check_claims(&self, identity: &Identity) -> Result<(), TokenError> {
        if identity.strays().is_empty() || self.endpoints().next().is_some() {
            return Ok(());
        }
        self.check_strays(identity)
    }

    /// Like [`Namespaces::check_claims`] in one namespace, because the backend of another does not decide there.
    #[inline]
    pub(super) fn check_claims_for(&self, identity: &Identity, name: &ChannelName) -> Result<(), TokenError> {
        if identity.strays().is_empty() || self.endpoint(name).is_some() {
            return Ok(());
        }
        self.check_strays(identity)
    }

    fn check_strays(&self, identity: &Identity) -> Result<(), TokenError> {
        match identity.strays().iter().find(|stray| !self.read_claims.contains(stray)) {
            Some(stray) => Err(TokenError::InvalidFor(identity.user().clone(), stray.to_string().into())),
            None => Ok(()),
        }
    }

    /// A channel to suggest at startup: one that is created on first use, and on which the rules let `user` publish and subscribe.
    pub(crate) fn example_channel(&self, user: &str) -> Option<String> {
        let claims = serde_json::json!({ "sub": user });
        self.iter().filter(|(_, namespace)| namespace.settings.pattern == Some(Pattern::PubSub)).find_map(
            |(name, namespace)| {
                let channel = format!("{name}:lobby");
                let permissions = namespace.rules.permissions(&channel, Some(&claims));
                (permissions.receive && permissions.send).then_some(channel)
            },
        )
    }

    /// The settings with which first use creates a channel, and the limit of its namespace.
    pub(crate) fn settings_on_use(&self, name: &ChannelName) -> Option<(Channel, u64)> {
        let namespace = self.get(name.namespace())?;
        Some((namespace.on_use.clone()?, namespace.max_channels))
    }

    /// The namespaces that make their channels in memory durable.
    pub(crate) fn durable_histories(&self) -> impl Iterator<Item = &str> {
        self.iter().filter(|(_, namespace)| namespace.settings.converts()).map(|(name, _)| name)
    }

    /// Why a name has no channel.
    pub(crate) fn explain_absence(&self, name: &ChannelName) -> Denied {
        match self.get(name.namespace()) {
            None => Denied::NoNamespace,
            Some(namespace) if namespace.settings.pattern.is_none() => Denied::NoPattern,
            Some(_) => Denied::NoNamedChannel,
        }
    }

    pub(crate) fn bridge(&self, name: &ChannelName) -> Directions {
        self.get(name.namespace()).map(|namespace| namespace.bridge).unwrap_or_default()
    }

    /// Where the rights on a channel are asked for.
    pub(crate) fn endpoint(&self, name: &ChannelName) -> Option<&Endpoint> {
        self.get(name.namespace())?.authorize.as_ref()
    }

    /// The namespaces that have `authorize`.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = (&str, &Endpoint)> {
        self.iter().filter_map(|(name, namespace)| Some((name, namespace.authorize.as_ref()?)))
    }

    pub(super) fn check_authorize(&self, has_secret: bool) -> Result<(), String> {
        match self.endpoints().next() {
            Some((name, _)) if !has_secret => Err(format!(
                "{name}.authorize: requires WRS_AUTHORIZE_SECRET; generate one with: echo whsec_$(openssl rand -base64 32)"
            )),
            _ => Ok(()),
        }
    }

    /// Whether the server may own an outbox table. One with an engine and only shared namespaces is a relay, whatever it stores.
    pub(crate) fn may_own_outbox(&self, config: &Config) -> bool {
        let is_relay = config.engine.is_some() && self.iter().all(|(_, namespace)| namespace.settings.shared);
        config.data_dir.is_some() && !config.is_test_server && !is_relay
    }

    pub(crate) fn first_shared(&self) -> Option<&str> {
        self.iter().find(|(_, namespace)| namespace.settings.shared).map(|(name, _)| name)
    }

    /// A namespace among a feed's sources that is shared, or one that is not.
    pub(crate) fn source_of<'f>(&self, feed: &'f Feed, is_shared: bool) -> Option<&'f str> {
        let mut names = feed.channels.iter().map(|pattern| pattern.namespace());
        names.find(|name| self.get(name).is_some_and(|namespace| namespace.settings.shared) == is_shared)
    }

    /// Whether first use creates a history in memory in a namespace that a feed collects from.
    pub(crate) fn has_source_in_memory(&self, feed: &Feed) -> bool {
        let mut on_use = feed.channels.iter().filter_map(|pattern| self.get(pattern.namespace())?.on_use.as_ref());
        on_use.any(|channel| channel.history.is_some() && channel.has_primary())
    }

    pub(super) fn check_engine(&self, has_engine: bool) -> Result<(), String> {
        match self.first_shared() {
            Some(name) if !has_engine => Err(format!("{name}.shared: requires WRS_ENGINE")),
            _ => Ok(()),
        }
    }

    pub(super) fn is_any_bridged(&self) -> bool {
        self.iter().any(|(_, namespace)| namespace.bridge != Directions::default())
    }

    /// Redis returns a node's own messages without a mark, so a channel with both directions would get them twice.
    pub(super) fn check_bridge(&self, system: Option<BridgeSystem>) -> Result<(), String> {
        let mut errors = ErrorList::default();
        for (name, namespace) in self.iter().filter(|_| system == Some(BridgeSystem::Redis)) {
            if namespace.bridge.is_in && namespace.bridge.is_out {
                errors.add(format!("{name}.bridge must be \"in\" or \"out\" with Redis; \"both\" requires NATS"));
            }
        }
        errors.finish(())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Namespace)> {
        self.by_name.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::fixtures::assert_error;

    fn parse(json: &str) -> Result<Namespaces, String> {
        Namespaces::parse(json.as_bytes(), &Config::default())
    }

    #[test]
    fn a_namespace_has_no_pattern_and_100_000_channels_by_default() {
        let all = parse(
            r#"{"room": {"pattern": "pub-sub", "presence": true, "max_channels": "5"}, "user": {"allow": null}}"#,
        )
        .unwrap();
        let summary = |name| {
            all.get(name)
                .map(|namespace| (namespace.settings.pattern, namespace.settings.presence, namespace.max_channels))
        };
        assert_eq!(summary("room"), Some((Some(Pattern::PubSub), Some(true), 5)));
        assert_eq!(summary("user"), Some((None, None, 100_000)));
        assert_eq!(summary("Room"), None);
    }

    #[test]
    fn an_error_has_the_path_of_its_field() {
        for (json, expected) in [
            ("[]", "expected an object"),
            (r#"{"room:a": {}}"#, "invalid namespace \"room:a\""),
            (r#"{"": {}}"#, "invalid namespace"),
            (r#"{"room": {}, "room": {}}"#, "\"room\" appears more than once"),
            (r#"{"room": {"maxChannels": 1, "max-channels": 2}}"#, "appears more than once"),
            (r#"{"room": {"patern": "echo"}}"#, "room: unknown field \"patern\""),
            (r#"{"room": {"history": {"sise": 1}}}"#, "room.history: unknown field \"sise\""),
            (r#"{"room": {"pattern": "work-queue", "queue": {"leese": 1}}}"#, "room.queue: unknown field \"leese\""),
            (r#"{"room": {"pattern": "echo", "history": true}}"#, "room: "),
            (r#"{"room": {"maxChannels": 0}}"#, "room.maxChannels: expected a whole number of at least 1"),
            (r#"{"room": {"allow": [{"channels": "room:*", "may": ["read"]}]}}"#, "room.allow[0].may[0]: expected"),
            (r#"{"room": {"maxMessageRate": 0}}"#, "room.maxMessageRate: expected a whole number of at least 1, or -1"),
            (r#"{"room": {"bridge": "in"}}"#, "room.bridge: requires"),
            (r#"{"room": {"pattern": "work-queue", "bridge": "in"}}"#, "room.bridge: requires"),
            (r#"{"room": {"pattern": "pub-sub", "bridge": true}}"#, "room.bridge: expected"),
        ] {
            assert_error(parse(json), expected);
        }
    }

    #[test]
    fn a_syntax_error_names_the_common_mistake() {
        for (json, expected) in [
            (" \n", "the file is empty"),
            ("{\"room\": {}", "a closing bracket or quote is missing"),
            ("{\n  // rooms\n  \"room\": {}}", "comments are not allowed"),
            ("```json\n{}\n```", "remove the Markdown fence"),
            ("{\n  \"room\": {},\n}", "remove the comma"),
        ] {
            assert_error(parse(json), expected);
        }
    }

    #[test]
    fn a_namespace_leaves_room_for_a_name_and_the_file_has_at_most_1_mib() {
        let with_name = |bytes| parse(&format!("{{\"{}\": {{}}}}", "a".repeat(bytes)));
        assert!(with_name(198).is_ok());
        assert_error(with_name(199), "invalid namespace");
        let with_size = |bytes: usize| parse(&("{}".to_owned() + &" ".repeat(bytes - 2)));
        assert!(with_size(1 << 20).is_ok());
        assert_error(with_size((1 << 20) + 1), "exceeds 1 MiB");
    }

    #[test]
    fn only_nats_bridges_both_directions() {
        for (word, is_in, is_out) in [("in", true, false), ("out", false, true), ("both", true, true)] {
            let all = parse(&format!(r#"{{"room": {{"pattern": "pub-sub", "bridge": "{word}"}}}}"#)).unwrap();
            let directions = |name| all.bridge(&ChannelName::parse(name).unwrap());
            assert_eq!(
                (directions("room:1"), directions("user:1")),
                (Directions { is_in, is_out }, Directions::default())
            );
            assert!(all.is_any_bridged() && all.check_bridge(Some(BridgeSystem::Nats)).is_ok());
            assert_eq!(all.check_bridge(Some(BridgeSystem::Redis)).is_ok(), word != "both");
        }
    }
}
