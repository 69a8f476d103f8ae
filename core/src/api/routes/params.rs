//! Parses the parameters of a matched path.

use crate::api::inspection::after_name;
use crate::api::operator::OperatorCall;
use crate::api::options::opt;
use crate::api::problem::Problem;
use crate::api::queue::{QueueAction, QueueCall};
use crate::api::route::{ChannelCall, Route};
use crate::api::{HookCall, PusherCall, PusherOperation};
use crate::auth::tokens::ScopedTokenId;
use crate::base::id::{ChannelId, ClientId};
use crate::base::name::{ChannelName, ChannelRef};
use crate::base::text::position;
use crate::codec::http::Target;
use crate::model::catalogue::Catalogue;
use crate::settings::NodeAddress;
use crate::webhook::HookId;

/// The maximum number of parameters in one path.
pub(super) const SEGMENTS_MAX: usize = 3;

/// The maximum length of a node id, in hexadecimal digits.
pub(crate) const NODE_ID_DIGITS_MAX: usize = 32;

type Parsed<'p> = Result<Route<'p>, Problem>;

/// The input of a row's parser.
pub(super) struct Params<'p> {
    pub(super) segments: [&'p str; SEGMENTS_MAX],
    pub(super) target: &'p Target,
    pub(super) id_length: usize,
    pub(super) name: PathName,
}

/// Whether a path below `/channels/` starts with a channel name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PathName {
    None,
    Confirmed(ChannelId),
    /// Invalid, absent or unconfirmed.
    Unresolved,
}

/// Splits a path below `/channels/` into the channel and the rest.
#[inline]
pub(crate) fn split_channel(path: &str) -> Option<(&str, &str)> {
    let rest = path.strip_prefix("/channels/")?;
    rest.split_at_checked(position(rest.as_bytes(), b'/').unwrap_or(rest.len()))
}

impl PathName {
    #[inline]
    pub(super) fn of(catalogue: &Catalogue, path: &str) -> Self {
        match split_channel(path) {
            Some((name, _)) if position(name.as_bytes(), b':').is_some() => {
                let id = catalogue.find(name).filter(|id| catalogue.is_confirmed(*id));
                id.map_or(PathName::Unresolved, PathName::Confirmed)
            }
            _ => PathName::None,
        }
    }
}

pub(super) fn no_route() -> Problem {
    Problem::not_found("Endpoint not found. See /docs for the available endpoints.")
}

impl<'p> Params<'p> {
    pub(super) fn first(&self) -> &'p str {
        self.segments[0]
    }

    pub(super) fn second(&self) -> &'p str {
        self.segments[1]
    }

    #[inline]
    pub(super) fn channel(&self, call: ChannelCall) -> Parsed<'p> {
        let channel = match self.name {
            PathName::None => ChannelRef::Id(ChannelId::parse(self.first(), self.id_length).ok_or_else(no_route)?),
            PathName::Confirmed(id) => ChannelRef::Id(id),
            PathName::Unresolved => ChannelRef::Name(ChannelName::parse(self.first())?),
        };
        Ok(Route::Channel(channel, call))
    }

    pub(super) fn put_channel(&self) -> Parsed<'p> {
        match self.name {
            PathName::None => Err(no_route()),
            _ => Ok(Route::PutChannel(ChannelName::parse(self.first())?)),
        }
    }

    pub(super) fn list_channels(&self) -> Parsed<'p> {
        let query = self.target.query();
        let invalid = || Problem::bad_request("The parameter \"after\" must be a channel id.");
        let is_name = after_name(query)?.is_some();
        let after = opt::AFTER.in_query(query).text()?.filter(|_| !is_name);
        let after = after.map(|text| ChannelId::parse(&text, self.id_length).ok_or_else(invalid)).transpose()?;
        // A limit that does not fit means all channels.
        let limit = opt::CHANNEL_LIMIT.in_query(query).number()?.map(|limit| u32::try_from(limit).unwrap_or(u32::MAX));
        Ok(Route::ListChannels { after, limit })
    }

    pub(super) fn revoke_token(&self) -> Parsed<'p> {
        self.channel(ChannelCall::RevokeToken(ScopedTokenId::parse(self.second()).ok_or_else(no_route)?))
    }

    pub(super) fn hook(&self, call: fn(HookId) -> HookCall) -> Parsed<'p> {
        self.channel(ChannelCall::Hooks(call(HookId::parse(self.second()).ok_or_else(no_route)?)))
    }

    pub(super) fn queue(&self, action: QueueAction<'p>) -> Parsed<'p> {
        Ok(Route::Queue(QueueCall { channel: self.first(), action }))
    }

    pub(super) fn client(&self, call: fn(ClientId) -> OperatorCall) -> Parsed<'p> {
        Ok(Route::Operator(call(ClientId::parse(self.first()).ok_or_else(no_route)?)))
    }

    pub(super) fn erasure(&self) -> Parsed<'p> {
        let id = Some(self.first()).filter(|id| id.len() == 16).and_then(|id| u64::from_str_radix(id, 16).ok());
        Ok(Route::Operator(OperatorCall::Erase(Some(id.ok_or_else(no_route)?))))
    }

    pub(super) fn join(&self) -> Parsed<'p> {
        let invalid = || Problem::bad_request("The address to join must have the form host:port.");
        let address = NodeAddress::parse(self.first()).ok_or_else(invalid)?;
        Ok(Route::Join { address, force: opt::FORCE.in_query(self.target.query()).is_on()? })
    }

    pub(super) fn remove_node(&self) -> Parsed<'p> {
        let id = self.first();
        let is_id = id.len() <= NODE_ID_DIGITS_MAX && id.bytes().all(|digit| digit.is_ascii_hexdigit());
        if is_id { Ok(Route::RemoveNode(id)) } else { Err(no_route()) }
    }

    pub(super) fn pusher_backend(&self, call: PusherOperation) -> Parsed<'p> {
        Ok(Route::Pusher(PusherCall::Backend(self.first().to_owned(), call)))
    }

    /// `call` gets the app's key and the session.
    pub(super) fn pusher_session(&self, call: fn(String, String) -> PusherCall) -> Parsed<'p> {
        let [key, _server, session] = self.segments;
        Ok(Route::Pusher(call(key.to_owned(), session.to_owned())))
    }
}
