//! The internal items that this project's own crates and tests need. They are exempt from the compatibility promise, and may
//! change in any release.

/// Defines a module for each row, which exports only the listed items. Whatever is not listed stays private to the crate, so the
/// compiler reports it once it is unused.
macro_rules! export {
    ($($name:ident = $($module:ident)::+ { $($item:ident),+ $(,)? })*) => {
        $(pub mod $name {
            pub use crate::$($module)::+::{$($item),+};
        })*
    };
}

export! {
    api = api { WorkerRequest, Posted, PusherCall, PusherOperation, ReadHistory, StreamOptions }
    backup = backup { Contents, MAGIC, Reader }
    batch = api::batch { DEADLINE_HEADER, OWN_CLIENT, PAIRS_MAX }
    channel_settings = model::settings { QUEUE_FIELDS, SETTING_NAMES }
    control_plane = control_plane { Founders, VERSION }
    cursor = base::cursor { Cursor, Since }
    duration = base::duration { DurationError, millis, wait_millis, within }
    error_list = base::error_list { ErrorList }
    errors = base::error_code { ERROR_CODES, ErrorDescription }
    id = base::id { ChannelId, ClientId, NodeId, NodeSession }
    installation = model::installation { Installation }
    members = model::members { Member, Members, NodeChange }
    metrics = telemetry::metrics { Counter, Gauge, Metrics }
    name = base::name { explain_invalid, invalid_rest }
    owner = broker::router::owner { owner_shard }
    pattern = model::pattern { Messages, Pattern, To, envelope, words }
    pusher = protocol::pusher::codec { sign }
    random = base::random { Random }
    text = base::text { decode, decode_piece, is_same_name, size, switch, trim, unmarked, value, whole }
    web = web { Asset, Page, Pages, base_urls }
    webhook = webhook { CALL_PROGRESS_BYTES, CALL_TIMEOUT, Callable, HOOKS_PER_CHANNEL_MAX, RESPONSE_BYTES_MAX, Url, signature }
}

pub mod catalogue {
    use crate::base::id::ChannelId;
    use crate::base::time::Time;
    pub use crate::model::catalogue::Outcome;
    use crate::model::{catalogue, channel::Channel, pattern::Pattern};

    /// The internal catalogue, for benchmarks.
    #[derive(Debug, Default)]
    pub struct Catalogue(catalogue::Catalogue);

    impl Catalogue {
        pub fn create(&mut self, id: ChannelId) -> Outcome {
            self.0.apply(Time::ZERO, 0, &catalogue::Command::create(id, Channel::new(Pattern::PubSub))).0
        }

        pub fn delete(&mut self, id: ChannelId) -> Outcome {
            self.0.apply(Time::ZERO, 0, &catalogue::Command::Delete { id, why: catalogue::Removal::Deleted }).0
        }
    }
}

pub mod link {
    use crate::base::random::Random;
    use crate::config::Config;
    pub use crate::link::{Introduction, LinkEvent, PeerLinks, VERSION};

    /// Creates a node's links.
    pub fn peer_links(config: &Config, introduction: Introduction, random: Random) -> PeerLinks {
        PeerLinks::new(config.to_internal().into(), introduction, random)
    }
}

/// The options of requests, which a test compares with the API reference.
pub mod options {
    pub use crate::api::options::tables::{BATCH_BODY, BATCH_ENTRY};
    pub use crate::api::options::{Bounds, Kind, Opt, Place, Table};
    pub use crate::api::route_options::options_of;
}

pub mod patterns {
    use crate::auth::channel_pattern::ChannelPattern;
    use crate::auth::pattern_set;

    /// The matcher of feeds and rights, for benchmarks.
    #[derive(Debug)]
    pub struct PatternSet(pattern_set::PatternSet);

    impl PatternSet {
        pub fn parse(texts: &[String]) -> Result<Self, &'static str> {
            texts.iter().map(|text| ChannelPattern::parse(text)).collect::<Result<_, _>>().map(PatternSet)
        }

        pub fn count_matches(&self, name: &str) -> usize {
            let mut count = 0;
            self.0.for_each_match(name, |()| count += 1);
            count
        }
    }
}

#[cfg(feature = "instrumented")]
pub mod fuzzing {
    pub use crate::peer_message::fuzzing::check_tagged;
    pub use crate::redis::fuzzing::check_reply;
}

pub mod invariants {
    use crate::base::id::ConnId;
    use crate::shard::Shard;

    /// Whether nothing justifies pausing an open connection. Between two inputs, this is false for each connection that the shard
    /// has paused. Otherwise nothing would resume it.
    pub fn must_be_read(shard: &Shard, conn: ConnId) -> bool {
        shard.must_be_read(conn)
    }

    /// The node sessions that a shard regards as live.
    pub fn live_sessions(shard: &Shard) -> impl Iterator<Item = super::id::NodeSession> {
        shard.members().live_sessions()
    }

    /// The number of the last change of the catalogue that a node's first shard has applied. It is 0 on the other shards.
    pub fn last_change(shard: &Shard) -> u64 {
        shard.last_change()
    }
}

pub mod event {
    pub use crate::telemetry::event::Event;

    /// The fields of a log event.
    pub fn fields_of(event: &crate::telemetry::event::LogEvent) -> &Event {
        &event.0
    }
}

pub mod codec {
    pub use crate::codec::{compact, deflate, frame, message, pem, tls};

    pub mod http {
        pub use crate::codec::http::{Body, Head, HeadScan, HttpFault, Limits, Query};
    }
}

pub mod peer_message;

pub mod settings {
    pub use crate::config::file::{
        Reloaded, config_file, describe, explain, is_test_server, load_test_server, load_with_errors,
        namespace_warnings, namespaces_json, preview_schedules, reload, test_settings_toml,
    };
    pub use crate::settings::help::settings_help;
    pub use crate::settings::{
        FIRST_MESSAGE, OPEN_FILES_FOR_OVERFLOW, PROTOCOL, PROTOCOL_MIN, ReservedFiles, VERSION,
        clients_max_by_open_files, help_of, settings,
    };
}

pub mod tasks {
    pub use crate::model::task_options::{PRIORITIES_ALLOWED, parse_priority};
}

pub mod time {
    pub use crate::base::time::{earlier, parse_due, rfc_3339};
}

pub use crate::effect::StorageInput;
