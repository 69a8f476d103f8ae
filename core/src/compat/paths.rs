//! The released modules that are not on the front page. The crate root re-exports them.

/// Defines a deprecated, hidden module for each name. It has the public items of an internal module, and those in braces.
macro_rules! released {
    ($($name:ident = $($module:ident)::+ $({ $($extra:item)* })?;)*) => {
        $(#[doc(hidden)]
        #[deprecated = "this module is internal; the crate's front page has the interface for hosts"]
        pub mod $name {
            #[allow(unused_imports, reason = "the mutants are behind a feature")]
            pub use crate::$($module)::+::*;
            $($($extra)*)?
        })*
    };
}

released! {
    admission = auth::admission;
    asks = broker::router::assignments {
        pub use crate::broker::router::assignments::Assignments as Asks;
    };
    cursor = base::cursor {
        pub use crate::base::cursor::LogId as Edition;
    };
    dense = base::dense;
    form = codec::encoding {
        pub use crate::codec::encoding::Encoder as Scribe;
        pub use crate::codec::encoding::Encoding as Form;
    };
    gate = link {
        pub use crate::link::PeerLinks as Gate;
        pub use crate::link::LinkEvent as Heard;
    };
    history = broker::history {
        pub use crate::compat::history::Seen;
        pub use crate::broker::history::{CatchUpState as Standing, CatchingUp as Apart};
        pub use crate::broker::history::{HistoryLog as Copy, PrimaryState as Keeper};
    };
    home = broker::router::owner {
        pub use crate::broker::router::owner::Owners as Homes;
        pub use crate::compat::catalogue::is_asked_for_seats;
        pub use crate::broker::router::owner::{OwnerState as Home, owner_shard as home_of};
    };
    hooks = webhook {
        pub use crate::compat::webhook::{Hook, HookChange, Hooks};
        pub use crate::webhook::{ConsumerOffset as Mark, DeliveryRange as Parcel, RequestOutcome as Answered};
        pub use crate::webhook::{RESPONSE_BYTES_MAX as ANSWER_BYTES_MAX, UrlResponse as UrlAnswer};
    };
    members = model::members;
    mutant = compat::mutants::mutant;
    mutation = compat::mutants::mutation;
    openapi = web::openapi;
    operator = model::operator;
    pages = web;
    passes = auth::tokens {
        pub use crate::auth::tokens::{Permissions as May, SCOPED_TOKENS_MAX as PASSES_MAX};
        pub use crate::auth::tokens::{ScopedToken as Pass, ScopedTokenId as PassId, ScopedTokens as Passes};
    };
    pattern = model::pattern {
        pub use crate::model::pattern::Routing as Pattern;
    };
    probe = control_plane::probe;
    pusher = protocol::pusher::codec {
        pub use crate::model::presence::PresenceSet as Crowd;
        pub use crate::protocol::pusher::codec::{ClientEvent as Said, ServerEvent as Told};
        pub use crate::protocol::pusher::codec::{EphemeralBroadcast as Whisper, EphemeralUnicast as Word};
    };
    random = base::random;
    refusal = compat::refusal;
    catalogue = compat::catalogue;
    router = broker::router {
        pub use crate::broker::router::Addressing as WayBill;
        pub use crate::compat::router::Router;
    };
    session = transport::session;
    text = base::text;
    timers = base::timers;
    windows = broker::router::flow_control;
    cluster = control_plane {
        pub use crate::compat::deed::{Deed, State};
        pub mod codec {
            pub use crate::compat::log_entry::*;
            pub use crate::record::versions::SCOPED_TOKENS_SINCE as PASSES_SINCE;
            pub use crate::control_plane::UnsupportedChange as Unspoken;
        }
        pub use crate::model::operator::{Done, JoinRefusal, Refused};
        pub mod wire {
            pub use crate::control_plane::wire::*;
            pub use crate::model::operator::JoinRefusal;
        }
        pub use crate::record::versions::{SCOPED_TOKENS_SINCE, SCOPED_TOKENS_SINCE as PASSES_SINCE};
        pub use crate::control_plane::UnsupportedChange as Unspoken;
    };
    links = broker::router::flow_control {
        pub use crate::broker::router::flow_control::Windows as Links;
    };
    metrics = telemetry::metrics {
        pub use crate::compat::metrics::{Counter, Gauge, Limit};
    };
    peer = peer_message {
        pub use crate::auth::admission::Verdict;
        pub use crate::compat::{carrier::PeerMessage, order::Order};
        pub use crate::model::operator::{Operation, Standing};
        pub use crate::peer_message::LINK_LIST_MAX as LIST_MAX;
        pub use crate::peer_message::{AssignedBatch as Parcel, AssignedMessage as Handed, AssignmentRule as Wish};
        pub use crate::peer_message::{LINK_LIST_MAX as MAIL_LIST_MAX, LinkMessage as Mail, LogReport as CopyAt};
        pub use crate::peer_message::{ReplicatedBatch as CopyRun, SubscriptionRequest as Seat, WebhookOffset as MarkAt};
    };
    rest = api {
        pub use crate::compat::channel_view::{ChannelView, CreateChannel, put_list_channel};
        pub use crate::compat::webhook::show_hook;
        pub use crate::compat::problem::{Problem, check_content_type, since, switch, whole};
        pub use crate::compat::routes::{Call, ROUTES, Resources, Route, check_origin, guarded_as};
        pub use crate::model::operator::{ClusterView, LinkView, NodeView};
        pub use crate::api::{CreateScopedToken as CreatePass, PusherOperation as Deed, Response as Answer};
    };
    roster = broker::router::table {
        pub use crate::broker::router::table::{FirstHop as Way, Receiver as Member, SubscriptionTable as Roster};
        pub use crate::broker::router::table::{ChannelEntry as Local, InterestState as Told};
    };
}
