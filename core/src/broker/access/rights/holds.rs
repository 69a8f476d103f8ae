//! Records which subscriptions and pending requests depend on a response of the authorization backend.
//! Such a record is a *hold*. A *recheck* asks the backend again about the holds, and ends the holders that have lost their rights.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use crate::auth::grant::Grant;
use crate::auth::identity::Identity;
use crate::auth::tokens::Permissions;
use crate::base::id::ConnId;
use crate::broker::bus::interface::{AdapterId, Key, Tag};
use crate::model::catalogue::Catalogue;
use crate::model::name::ChannelName;

/// Stands for a connection's own client or request. No subscription has this key.
const OWN: Key = Key(0);

/// The client or request that a connection was opened for, or one of the subscriptions that were added to it later.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holder {
    pub(crate) conn: ConnId,
    pub(crate) subscription: Option<Tag>,
}

impl From<ConnId> for Holder {
    fn from(conn: ConnId) -> Self {
        Holder { conn, subscription: None }
    }
}

/// The backend's response on which a holder's access depends. It lasts until a new JWT or a recheck replaces it.
#[derive(Clone, Debug)]
pub(crate) struct Hold {
    pub(crate) identity: Arc<Identity>,
    pub(crate) channel: ChannelName,
    /// `None` if a namespace's rule has admitted the holder, and that rule was removed since. The next recheck asks for a response.
    pub(crate) response: Option<Permissions>,
    /// The holder ends when it loses one of these rights.
    pub(crate) needs: Permissions,
}

impl Hold {
    /// For a subscription that needs the response only for its presence state. It makes rechecks ask, and authorizes nothing.
    pub(crate) fn for_state(identity: Arc<Identity>, channel: ChannelName, response: Permissions) -> Hold {
        Hold { identity, channel, response: Some(response), needs: Permissions { receive: false, send: false } }
    }

    pub(crate) fn is_for_state(&self) -> bool {
        !self.needs.receive && !self.needs.send
    }

    /// Returns `None` if the backend had no part in the grant.
    #[inline]
    pub(crate) fn of(grant: &Grant, catalogue: &Catalogue) -> Option<Hold> {
        let (response, needs) = grant.backend_rights()?;
        let (identity, channel) = (grant.identity()?.clone(), catalogue.name_of(grant.channel())?.clone());
        Some(Hold { identity, channel, response: Some(response), needs })
    }
}

/// The holds of one shard. They have no index by channel, which every subscription would pay for.
/// A recheck of a channel passes over all of them in steps.
#[derive(Debug, Default)]
pub(in crate::broker) struct Holds(BTreeMap<(ConnId, Key), (Option<AdapterId>, Hold)>);

impl Holds {
    #[inline]
    pub(in crate::broker) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::broker) fn insert(&mut self, Holder { conn, subscription }: Holder, hold: Hold) {
        self.0.insert((conn, subscription.map_or(OWN, |tag| tag.key)), (subscription.map(|tag| tag.adapter), hold));
    }

    pub(in crate::broker) fn get(&self, conn: ConnId, subscription: Option<Key>) -> Option<&Hold> {
        self.0.get(&(conn, subscription.unwrap_or(OWN))).map(|(_, hold)| hold)
    }

    #[inline]
    pub(in crate::broker) fn remove(&mut self, conn: ConnId, subscription: Option<Key>) {
        if !self.0.is_empty() {
            self.0.remove(&(conn, subscription.unwrap_or(OWN)));
        }
    }

    pub(super) fn of(&self, conn: ConnId) -> impl Iterator<Item = (Holder, &Hold)> {
        self.0.range((conn, OWN)..=(conn, Key(u64::MAX))).map(move |(&(_, key), (adapter, hold))| {
            (Holder { conn, subscription: adapter.map(|adapter| Tag { adapter, key }) }, hold)
        })
    }

    /// The first connection with a hold after this one.
    pub(super) fn next_connection(&self, after: Option<ConnId>) -> Option<ConnId> {
        let start = after.map_or(Bound::Unbounded, |conn| Bound::Excluded((conn, Key(u64::MAX))));
        self.0.range((start, Bound::Unbounded)).next().map(|((conn, _), _)| *conn)
    }
}
