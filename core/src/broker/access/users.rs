//! Connections that use a JWT, indexed for expiry and revocation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::auth::grant::Grant;
use crate::auth::identity::Identity;
use crate::auth::tokens::Permissions;
use crate::base::boxed_map::BoxedMap;
use crate::base::id::ConnId;
use crate::base::time::Time;
use crate::broker::bus::interface::BrokerEvent;
use crate::broker::bus::{Bus, Common, Timer};

#[derive(Debug)]
struct Connection {
    identity: Arc<Identity>,
    expiry: Option<Time>,
    /// The right that it needs on its channel. `None` if its access depends on another token, and not on the user's rights.
    needs: Option<Permissions>,
}

#[derive(Debug, Default)]
pub(in crate::broker) struct UserConnections {
    by_conn: BoxedMap<ConnId, Connection>,
    by_user: BTreeSet<(Arc<str>, ConnId)>,
}

impl UserConnections {
    #[inline]
    pub(in crate::broker) fn identity(&self, conn: ConnId) -> Option<&Arc<Identity>> {
        if self.by_conn.is_empty() { None } else { self.by_conn.get(&conn).map(|connection| &connection.identity) }
    }

    pub(in crate::broker) fn needs(&self, conn: ConnId) -> Option<Permissions> {
        self.by_conn.get(&conn)?.needs
    }

    pub(in crate::broker) fn all(&self) -> impl Iterator<Item = ConnId> {
        self.by_conn.keys().copied()
    }

    pub(in crate::broker) fn of(&self, user: &Arc<str>) -> impl Iterator<Item = ConnId> {
        let conn = |n| (user.clone(), ConnId { index: n, generation: n });
        self.by_user.range(conn(0)..=conn(u32::MAX)).map(|(_, conn)| *conn)
    }

    /// Reports [`BrokerEvent::IdentityEnded`] when the token ends, or at once if it has. Replaces an earlier token.
    pub(in crate::broker) fn watch(
        &mut self,
        bus: &mut Bus,
        conn: ConnId,
        identity: &Arc<Identity>,
        needs: Option<Permissions>,
    ) {
        self.unwatch(bus.common, conn);
        self.by_user.insert((identity.user().clone(), conn));
        self.by_conn.insert(conn, Connection { identity: identity.clone(), expiry: None, needs });
        self.check(bus, conn);
    }

    /// Watches the JWT behind a grant, unless the connection has one already, which may be newer.
    #[inline]
    pub(in crate::broker) fn watch_grant(&mut self, bus: &mut Bus, conn: ConnId, grant: &Grant) {
        if let Some(identity) = grant.identity().filter(|_| !self.by_conn.contains_key(&conn)) {
            self.watch(bus, conn, identity, grant.is_by_rights().then(|| grant.needs()));
        }
    }

    #[inline]
    pub(in crate::broker) fn unwatch(&mut self, common: &mut Common, conn: ConnId) {
        if !self.by_conn.is_empty() {
            self.remove(common, conn);
        }
    }

    fn remove(&mut self, common: &mut Common, conn: ConnId) {
        if let Some(mut connection) = self.by_conn.remove(&conn) {
            common.set_timer(&mut connection.expiry, Timer::User(conn), None);
            self.by_user.remove(&(connection.identity.user().clone(), conn));
        }
    }

    pub(in crate::broker) fn on_timer(&mut self, bus: &mut Bus, conn: ConnId) {
        if let Some(connection) = self.by_conn.get_mut(&conn) {
            connection.expiry = None;
            self.check(bus, conn);
        }
    }

    /// Returns whether the user has connections here.
    pub(in crate::broker) fn on_revoked(&mut self, bus: &mut Bus, user: &Arc<str>) -> bool {
        let conns: Vec<ConnId> = self.of(user).collect();
        for conn in &conns {
            self.check(bus, *conn);
        }
        !conns.is_empty()
    }

    /// Ends a connection whose token is no longer valid, and otherwise sets its timer.
    fn check(&mut self, bus: &mut Bus, conn: ConnId) {
        let Some(Connection { identity, expiry, .. }) = self.by_conn.get_mut(&conn) else { return };
        let current = bus.current();
        let at = match current.check(identity) {
            Ok(()) => Some(current.now + Duration::from_millis(identity.ends_at() - current.millis)),
            Err(error) => {
                bus.emit(BrokerEvent::IdentityEnded(conn, error));
                None
            }
        };
        bus.set_timer(expiry, Timer::User(conn), at);
    }
}
