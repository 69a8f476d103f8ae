//! Scans one shard's clients to list them (`GET /connections`) or to disconnect one.
//!
//! Each iteration of the event loop runs one *step* with a limited amount of work, so that a scan does not delay the clients.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use serde::Serialize;

use super::rows::Rows;
use super::{client_not_found, own_node};
use crate::api::RETRY_AFTER;
use crate::api::operator::{ConnectionOrder, RowFilter, client_number};
use crate::api::problem::Problem;
use crate::base::allowance::next_iteration;
use crate::base::time::Time;
use crate::broker::bus::interface::ShardAddr;
use crate::codec::frame::CloseCode;
use crate::peer_message::operator::OperatorMessage;
use crate::protocol::clients::{ClientDetails, Directory, ScanPosition};
use crate::protocol::io::Io;
use crate::protocol::refusals::CLOSED_BY_OPERATOR;
use crate::transport::ClientInfo;

/// The most scans that a shard has queued.
const SCANS_MAX: usize = 64;
/// The work of one iteration of the event loop. A position in the table and a channel of a client each count as one.
const WORK_PER_STEP: usize = 4_096;
/// The work of encoding a row.
const ROW_WORK: usize = 8;
/// The most channels that a row lists.
const CHANNELS_MAX: usize = 256;
/// The most bytes of a user id that a row shows. Only Pusher's can be longer.
const USER_BYTES_MAX: usize = 1_024;
/// How often a requester hears that its scan is still running.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Serialize)]
struct Row<'a> {
    client: String,
    node: Option<String>,
    transport: &'a str,
    address: IpAddr,
    user: Option<&'a str>,
    connected: u64,
    expires: Option<u64>,
    channels: &'a [String],
    subscriptions: usize,
    unsent: usize,
    skipped: u64,
}

#[derive(Debug)]
pub(super) struct Listing {
    pub(super) filter: RowFilter,
    pub(super) order: ConnectionOrder,
    pub(super) rows: Rows,
}

impl Listing {
    /// Adds a client if it belongs in the list. Returns the work done.
    fn visit(&mut self, io: &Io, clients: &mut dyn Directory, client: ClientInfo) -> usize {
        let (number, filter) = (client_number(client.sender.client), &self.filter);
        let Some(details) = clients.details(io, client) else { return 0 };
        let ClientDetails { transport, address, ref user, connected, expires, unsent, skipped } = details;
        let rank = match self.order {
            ConnectionOrder::Id { after } if after.is_some_and(|after| number <= after) => return 0,
            ConnectionOrder::Id { .. } => (0, number),
            ConnectionOrder::Unsent => (u64::MAX - unsent as u64, number),
        };
        let (address, user) = (address.to_canonical(), user.as_deref());
        if !self.rows.wants(rank)
            || filter.address.is_some_and(|wanted| wanted != address)
            || !filter.matches_user(user)
        {
            return 0;
        }
        let channels = clients.channels_of(io, client);
        if filter.channel.as_ref().is_some_and(|wanted| !channels.contains(wanted)) {
            return channels.len();
        }
        let row = Row {
            client: client.sender.client.to_string(),
            node: own_node(io).map(|node| node.to_string()),
            transport,
            address,
            user: user.and_then(|user| user.get(..user.floor_char_boundary(USER_BYTES_MAX))),
            connected,
            expires,
            channels: channels.get(..CHANNELS_MAX).unwrap_or(&channels),
            subscriptions: channels.len(),
            unsent,
            skipped,
        };
        self.rows.add(rank, &row);
        channels.len() + ROW_WORK
    }
}

/// What a scan is for.
#[derive(Debug)]
pub(super) enum Goal {
    List(Box<Listing>),
    /// Clients have no index by id, which would cost memory for each of them.
    Disconnect {
        client: u128,
        allows_reconnect: bool,
    },
}

#[derive(Debug)]
struct Scan {
    requester: ShardAddr,
    request: u64,
    goal: Goal,
    position: ScanPosition,
    /// When the requester was last told that the scan is still running.
    reported: Time,
}

impl Scan {
    /// Continues until `work` reaches its limit. Returns the scan if it is not complete.
    fn advance(mut self, io: &mut Io, clients: &mut dyn Directory, work: &mut usize) -> Option<Scan> {
        while !matches!(self.position, ScanPosition::End) {
            if *work >= WORK_PER_STEP {
                return Some(self);
            }
            *work += 1;
            let Some(found) = clients.scan(io, &mut self.position) else { continue };
            match self.goal {
                Goal::List(ref mut listing) => *work += listing.visit(io, clients, found),
                Goal::Disconnect { client, allows_reconnect } => {
                    if client_number(found.sender.client) == client && clients.details(io, found).is_some() {
                        let code = if allows_reconnect { CloseCode::GOING_AWAY } else { CloseCode::FORBIDDEN };
                        clients.disconnect(io, found, code, CLOSED_BY_OPERATOR);
                        OperatorMessage::Done(self.request).send(io, self.requester);
                        return None;
                    }
                }
            }
        }
        let response = match self.goal {
            Goal::List(listing) => OperatorMessage::Rows(self.request, listing.rows.into_part()),
            Goal::Disconnect { .. } => OperatorMessage::Failed(self.request, client_not_found().into()),
        };
        response.send(io, self.requester);
        None
    }
}

/// The scans of one shard, which run in the order of their arrival.
#[derive(Debug, Default)]
pub(super) struct Scans {
    queue: VecDeque<Scan>,
    last_step: Option<Time>,
}

impl Scans {
    pub(super) fn start(&mut self, io: &mut Io, requester: ShardAddr, request: u64, goal: Goal) {
        if self.queue.len() >= SCANS_MAX {
            let problem = Problem::unavailable("Too many operator requests are running. Retry later.", RETRY_AFTER);
            return OperatorMessage::Failed(request, problem.into()).send(io, requester);
        }
        self.queue.push_back(Scan {
            requester,
            request,
            goal,
            position: ScanPosition::Connection(0),
            reported: io.cx.now,
        });
    }

    /// When the next step is due. An iteration of the event loop has at most one.
    pub(super) fn deadline(&self, now: Time) -> Option<Time> {
        (!self.queue.is_empty()).then(|| self.last_step.map_or(now, next_iteration).max(now))
    }

    pub(super) fn step(&mut self, io: &mut Io, clients: &mut dyn Directory) {
        if self.deadline(io.cx.now) != Some(io.cx.now) {
            return;
        }
        self.last_step = Some(io.cx.now);
        let mut work = 0;
        while let Some(scan) = self.queue.pop_front() {
            if let Some(scan) = scan.advance(io, clients, &mut work) {
                self.queue.push_front(scan);
                break;
            }
        }
        for scan in &mut self.queue {
            if io.cx.now.since(scan.reported) >= PROGRESS_INTERVAL {
                scan.reported = io.cx.now;
                OperatorMessage::Progress(scan.request).send(io, scan.requester);
            }
        }
    }
}
