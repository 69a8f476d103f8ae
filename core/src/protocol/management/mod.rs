//! The REST API for channels, scoped tokens, the cluster and metrics.
//!
//! A request whose connection closes gets no response, but what it asked for is still done.

mod can_stop;
mod channels;
mod cluster;
mod dead_letters;
mod deletions;
mod installation;
mod largest;
mod namespaces;
mod removal;
mod revocations;
mod search;
mod storage;
mod tokens;
mod updates;
mod withdrawal;

use std::collections::BTreeMap;

use ::http::StatusCode;

use super::adapter::{Adapter, NodeEvent};
use super::io::{AdapterTimer, Io};
use super::request::{change_unconfirmed, check_disk, needs_upgrade, shutting_down};
use crate::api::batch::OWN_CLIENT;
use crate::api::problem::Problem;
use crate::api::{Rendering, Response};
use crate::auth::tokens::{ScopedToken, ScopedTokenId};
use crate::base::id::ChannelId;
use crate::broker::bus::interface::{AdapterId, Description, Key, Notification, Tag};
use crate::broker::channels::open::Opener;
use crate::model::catalogue::{Command, Outcome};
use crate::model::channel::Channel;
use crate::model::name::ChannelName;
use crate::settings::Config;
use crate::telemetry::metrics::CONTENT_TYPE;
use crate::transport::http1::StreamId;
use channels::{CreatedChannel, NewChannel};
use cluster::ClusterQuery;
use revocations::Revoking;
use search::Search;

pub(super) const ID: AdapterId = AdapterId(4);

/// What a request waits for.
#[derive(Debug)]
enum Pending {
    Create(NewChannel),
    /// The channel exists, and the end of its history is being looked up.
    Created(CreatedChannel),
    Get,
    /// Like `Get`, for a request that also asks for its permissions, which this lists.
    Permissions(Vec<&'static str>),
    /// The next chunk of a list.
    List,
    /// The next step of a search.
    Search(Search),
    /// The state of the channels that a search has found.
    Found,
    /// The next step of comparing channels with their namespaces.
    Namespaces(namespaces::SurveyedPage),
    /// The sizes of the next durable channels.
    Largest(largest::Ranking),
    Update(Box<updates::Update>),
    /// The channel of an update is being sealed, and must become durable first.
    Seal(Box<updates::Update>),
    /// The update is committed, and the partition does not have it yet.
    StoreUpdate(ChannelId),
    /// The deletion of the channel that this one replaces.
    Replace(Channel),
    Delete {
        /// The response if the deletion turns out to need the API token. `None` if the request has that.
        token_error: Option<Problem>,
    },
    Reset,
    CreateToken {
        channel: ChannelId,
        token: ScopedToken,
        secret: String,
    },
    RevokeToken(ScopedTokenId),
    Revoke(Revoking),
    /// The revocation is applied, and is not in effect everywhere yet.
    Withdrawn(withdrawal::Withdrawal),
    LiftRevocation,
    Cluster(ClusterQuery),
    /// The installation's first id, for the outbox's forwarder.
    Identify,
    /// The node leaves the partition before it leaves the cluster.
    Remove(removal::Removal),
    CanStop(can_stop::StopQuery),
    /// The recovery starts once this node serves.
    StartRecovery(storage::RecoveryRequest),
    RecoverStorage,
    Metrics,
}

#[derive(Debug)]
pub(super) struct Management {
    pending: BTreeMap<Key, (StreamId, Pending)>,
    last_key: u64,
    rendering: Rendering,
    /// Whether the host reports the process's resource usage.
    host_measures: bool,
}

impl Management {
    pub(super) fn new(config: &Config, public_port: u16) -> Self {
        let rendering = Rendering { id_length: config.id_length, port: public_port };
        Management { pending: BTreeMap::new(), last_key: 0, rendering, host_measures: false }
    }

    pub(super) fn enable_host_metrics(&mut self) {
        self.host_measures = true;
    }

    fn wait(&mut self, stream: StreamId, pending: Pending) -> Tag {
        self.last_key += 1;
        self.pending.insert(Key(self.last_key), (stream, pending));
        Tag { adapter: ID, key: Key(self.last_key) }
    }

    fn propose(&mut self, io: &mut Io, stream: StreamId, pending: Pending, command: Command) -> Result<(), Problem> {
        check_disk(io.broker)?;
        io.broker.propose(&mut io.cx, self.wait(stream, pending), command, None);
        Ok(())
    }

    /// Like [`Management::propose`], for a change that may keep a channel from expiring.
    fn propose_keeping(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        pending: Pending,
        (channel, command): (ChannelId, Command),
    ) -> Result<(), Problem> {
        if !io.broker.catalogue().is(channel, Channel::can_be_kept) {
            return self.propose(io, stream, pending, command);
        }
        check_disk(io.broker)?;
        io.broker.propose_keeping(&mut io.cx, self.wait(stream, pending), channel, command);
        Ok(())
    }

    /// Waits until a name's channel is no longer fenced. An expiry would otherwise undo the change, and a conversion would refuse it.
    fn await_fence(&mut self, io: &mut Io, stream: StreamId, pending: Pending, name: &ChannelName) {
        io.broker.open(&mut io.cx, self.wait(stream, pending), name, Opener::NODE.without_creation());
    }

    pub(super) fn metrics(&mut self, io: &mut Io, stream: StreamId) {
        io.broker.measure(&mut io.cx, self.wait(stream, Pending::Metrics), self.host_measures);
    }

    fn on_changed(&mut self, io: &mut Io, stream: StreamId, pending: Pending, outcome: Outcome) {
        let response = match (pending, outcome) {
            (_, Outcome::NoLeader) => return self.refuse_change(io, stream),
            (_, Outcome::Unknown) => Err(change_unconfirmed()),
            (_, Outcome::TooNew) => Err(needs_upgrade()),
            (Pending::Seal(update), Outcome::Noted) => return self.continue_update(io, stream, update),
            (Pending::Update(update) | Pending::Seal(update), _) => {
                return self.on_updated(io, stream, update, outcome);
            }
            (Pending::Replace(channel), Outcome::Deleted) => return self.create_replacement(io, stream, channel),
            (Pending::Revoke(revoking), _) => return self.on_revoked(io, stream, revoking, outcome),
            (Pending::LiftRevocation, _) => revocations::lifted(outcome),
            (Pending::Identify, _) => match self.respond_with_installation(io, stream) {
                Ok(()) => return,
                Err(problem) => Err(problem),
            },
            (Pending::Replace(_), _) => Err(Problem::no_channel()),
            (Pending::Reset, _) => return self.continue_reset(io, stream),
            (Pending::CreateToken { channel, token, secret }, _) => {
                tokens::created(io, channel, &token, &secret, outcome)
            }
            (Pending::RevokeToken(id), _) => match tokens::revoked(id, outcome) {
                Ok(response) => return self.confirm_withdrawal(io, stream, response, io.cx.now),
                Err(problem) => Err(problem),
            },
            (other, _) => return debug_assert!(false, "{other:?} has proposed nothing"),
        };
        io.respond(stream, response);
    }
}

/// The name of a channel that is fenced.
fn fenced_name(io: &Io, id: ChannelId) -> Option<ChannelName> {
    io.broker.catalogue().name_of(id).filter(|_| io.broker.is_fenced(id)).cloned()
}

impl Adapter for Management {
    fn on_broker(&mut self, io: &mut Io, key: Key, notification: Notification) {
        let Some((stream, pending)) = self.pending.remove(&key) else { return };
        match (notification, pending) {
            (Notification::Changed(outcome), pending) => self.on_changed(io, stream, pending, outcome),
            (Notification::Opened(Err(error)), _) => io.respond(stream, Err(error.into())),
            (Notification::Opened(Ok(_)), Pending::Update(update)) => self.continue_update(io, stream, update),
            (Notification::Opened(Ok(_)), Pending::CreateToken { channel, token, secret }) => {
                if let Err(problem) = self.propose_token(io, stream, channel, token, secret) {
                    io.respond(stream, Err(problem));
                }
            }
            (Notification::EngineUnconfirmed, _) => io.respond(stream, Err(Problem::revocation_unconfirmed())),
            (Notification::NotDefined(error), _) => io.respond(stream, Err(error.into())),
            (Notification::Defined(report), Pending::Create(new)) => self.on_defined(io, stream, new, *report),
            (Notification::Deleted(result), Pending::Delete { token_error }) => {
                self.on_deleted(io, stream, token_error, result)
            }
            (Notification::Described(description), pending) => self.on_described(io, stream, pending, &description),
            (Notification::Operated(result), Pending::Cluster(query @ ClusterQuery::Readiness)) => {
                let response = query.response(io.broker, result);
                let response = response.and_then(|ready| cluster::check_first_lease(io).map(|()| ready));
                if response.is_err() || io.transport.peer_address(stream.conn()) != Some(OWN_CLIENT) {
                    io.respond_unrecorded(stream, response)
                } else if let Err(problem) = self.respond_with_installation(io, stream) {
                    io.respond_unrecorded(stream, Err(problem))
                }
            }
            (Notification::Operated(result), Pending::Cluster(query)) => {
                io.respond(stream, query.response(io.broker, result))
            }
            (Notification::Metrics(metrics), Pending::CanStop(query)) => {
                self.continue_can_stop(io, stream, query, &metrics)
            }
            (Notification::Operated(Ok(status)), Pending::CanStop(query)) => {
                io.respond(stream, query.response(io.broker, &status.view))
            }
            (Notification::Storage(response), Pending::StoreUpdate(id)) => {
                self.on_update_stored(io, stream, id, &response)
            }
            (Notification::Storage(response), Pending::Largest(ranking)) => {
                self.on_sizes(io, stream, ranking, response)
            }
            (Notification::Storage(response), Pending::Reset) => {
                if let Err(problem) = self.reset_schedules(io, stream, response) {
                    io.respond(stream, Err(problem));
                }
            }
            (Notification::StorageRecovered(result), _) => io.respond(stream, storage::recovered(result)),
            (Notification::Metrics(metrics), _) => {
                let mut text = String::new();
                metrics.write(&mut text);
                io.respond(stream, Ok(Response::uncached(CONTENT_TYPE, text.into())));
            }
            (other, pending) => debug_assert!(false, "{other:?} is not a response to {pending:?}"),
        }
    }

    fn on_task(&mut self, io: &mut Io, key: Key) -> usize {
        match self.pending.remove(&key).filter(|(stream, _)| io.transport.contains(stream.conn())) {
            Some((stream, Pending::Search(search))) => self.continue_search(io, stream, search),
            Some((stream, Pending::Namespaces(request))) => self.continue_scan(io, stream, request),
            _ => 0,
        }
    }

    fn on_timer(&mut self, io: &mut Io, timer: AdapterTimer) {
        let AdapterTimer::Client(key) = timer else { return };
        match self.pending.remove(&key) {
            Some((stream, Pending::Withdrawn(withdrawal))) => self.check_withdrawal(io, stream, withdrawal),
            Some((stream, Pending::Remove(removal))) => self.check_removal(io, stream, removal),
            Some((stream, Pending::StartRecovery(request))) => self.start_recovery(io, stream, request),
            Some((stream, Pending::RecoverStorage)) => io.respond(stream, Err(change_unconfirmed())),
            Some((stream, Pending::StoreUpdate(_))) => {
                io.broker.end_storage_requests(&mut io.cx, Tag { adapter: ID, key });
                io.respond(stream, Err(updates::not_stored()));
            }
            Some((_, other)) => debug_assert!(false, "{other:?} has no timer"),
            None => {}
        }
    }

    fn on_node(&mut self, io: &mut Io, event: NodeEvent) {
        // A list that has begun breaks off with its connection, because ending it would claim that it is complete (RFC 9112 section 8).
        let is_due = |_: &Key, (_, pending): &mut (StreamId, Pending)| !matches!(pending, Pending::List);
        if event != NodeEvent::LastCall {
            return;
        }
        for (_, (stream, pending)) in self.pending.extract_if(.., is_due).collect::<Vec<_>>() {
            let problem = match pending {
                // The channel exists, and its token is shown only once.
                Pending::Created(_) => {
                    self.on_described(io, stream, pending, &Description::default());
                    continue;
                }
                Pending::Withdrawn(withdrawal) => {
                    let response = withdrawal.into_response(io);
                    io.respond(stream, response);
                    continue;
                }
                Pending::Create(_)
                | Pending::Update(_)
                | Pending::Seal(_)
                | Pending::StoreUpdate(_)
                | Pending::Replace(_)
                | Pending::Delete { .. }
                | Pending::Reset
                | Pending::CreateToken { .. }
                | Pending::RevokeToken(_)
                | Pending::Revoke(_)
                | Pending::LiftRevocation
                | Pending::Identify
                | Pending::Remove(_)
                | Pending::RecoverStorage
                | Pending::Cluster(ClusterQuery::Operation | ClusterQuery::Removal) => Problem::new(
                    StatusCode::GATEWAY_TIMEOUT,
                    "The node is shutting down. Check whether the change was applied before you retry.",
                ),
                Pending::Get
                | Pending::Permissions(_)
                | Pending::List
                | Pending::Cluster(_)
                | Pending::CanStop(_)
                | Pending::StartRecovery(_)
                | Pending::Metrics => shutting_down(),
                Pending::Search(_) | Pending::Namespaces(_) | Pending::Largest(_) | Pending::Found => shutting_down(),
            };
            io.respond(stream, Err(problem));
        }
    }
}
