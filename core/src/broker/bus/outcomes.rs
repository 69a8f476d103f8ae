//! The outcomes of opening, defining and deleting channels, and of rechecking users' rights. Adapters only turn them into responses.
//! The *engine* is the Redis store that stateless servers (*relays*) share. A *feed* collects the events of several source channels.

use crate::auth::grant::Denied;
use crate::base::id::ChannelId;
use crate::model::catalogue::{Catalogue, Outcome};
use crate::model::channel::Channel;
use crate::model::definition::DefinitionError;
use crate::model::storage::StorageError;
use crate::settings::Config;

/// A result, and what the caller should know in addition.
#[derive(Debug)]
pub(crate) struct Report<T, E> {
    pub(crate) result: Result<T, E>,
    pub(crate) warnings: Vec<Warning>,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Warning {
    /// The channels of this source namespace lack something that the feed asks for.
    Source(String, SourceLack),
    /// A feed in the engine cannot be durable.
    NotDurable,
    /// The webhook is deleted when its channel expires.
    WebhookExpires,
    /// The channel has an explicit `timeout` that is shorter than the new `ttl`.
    ExpiresBeforeTtl,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SourceLack {
    PubSub,
    History,
    Presence,
}

/// A named channel was found or created, and is ready for use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Opened {
    pub(crate) id: ChannelId,
    /// Whether this request has created it in the engine.
    pub(crate) is_created: bool,
}

/// Why a named channel was not opened or created.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CreateError {
    /// The channel does not exist, and the request or the namespace does not create it.
    NoChannel,
    NamespaceFull,
    /// The user has reached the namespace's `maxChannelsPerUser`.
    UserFull,
    CatalogueFull,
    /// The client's address has exceeded its creation rate.
    TooOften,
    NoFreeId,
    /// A member runs an older version.
    TooNew,
    /// The channel has an escape, and `WRS_ESCAPES` is off.
    EscapesDisabled,
    /// The channel is durable, and a member has no data directory.
    NeedsDataDir,
    /// The cluster has not confirmed the creation in time. The channel may still be created.
    Unavailable,
    /// Only the store knows whether the channel exists, and the request to the store has failed.
    Store(StorageError),
}

impl CreateError {
    /// The limit behind [`Outcome::Full`].
    pub(crate) fn full(catalogue: &Catalogue, config: &Config) -> Self {
        if catalogue.len() as u64 >= config.channels_max {
            CreateError::CatalogueFull
        } else {
            CreateError::NamespaceFull
        }
    }
}

#[derive(Debug)]
pub(crate) enum Defined {
    Created {
        id: ChannelId,
        channel: Channel,
        /// Whether its store accepts the channel token.
        has_token: bool,
    },
    /// The name has a channel with the same settings.
    Exists(ChannelId),
    WebhookChanged,
}

/// What a channel's store cannot provide.
#[derive(Debug)]
pub(crate) enum Unsupported {
    /// Settings or tokens for a single channel.
    OwnSettings,
    /// The name of a channel that only this relay has.
    LocalName,
    /// A feed with sources in both namespaces.
    MixedSources {
        in_engine: String,
        local: String,
    },
    FeedPattern,
    FeedTimeout,
}

/// The limit that a definition would exceed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DefineLimit {
    /// The limit on all channels, for a channel without a name. [`CreateError`] has the limits of named channels.
    Channels,
    FeedsInCluster,
    FeedsInEngine,
    WebhooksOfChannel,
    WebhooksInEngine,
}

#[derive(Debug)]
pub(crate) enum DefineError {
    Unsupported(Unsupported),
    /// The name has a channel in which these settings differ.
    Differs(Vec<&'static str>),
    NotCreated(CreateError),
    Limit(DefineLimit),
    Engine(DefinitionError),
    /// The cluster has refused the change, or has not confirmed it.
    Cluster(Outcome),
}

#[derive(Debug)]
pub(crate) enum DeleteError {
    Absent(Denied),
    /// A deletion on all relays is for operators only.
    NeedsApiToken,
    NotOpened(CreateError),
    Engine(DefinitionError),
    /// The engine has not erased the history.
    NotErased,
    RelayRefused,
    /// The engine or a relay has not responded in time.
    Unconfirmed,
    /// The cluster has refused the change, or has not confirmed it.
    Cluster(Outcome),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RecheckError {
    /// A node has reached its limit of running rechecks.
    TooMany,
    /// A relay has not responded in time.
    Unconfirmed,
}
