//! Reads the rows for `GET /outbox`. It has a connection of its own while it is in use, so that it works without the lease.

use std::cell::Cell;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::timeout;
use wrs_core::host::{OutboxMetrics, OutboxRow, OutboxRows};
use wrs_core::input::Input;
use wrs_outbox::sql::{Inspection, Session, StuckRow, Tables};

use super::database;
use super::url::Server;
use crate::services::completion::Notifier;

/// The most requests that wait. Those that wait together share a query.
const REQUESTS_MAX: usize = 64;
/// How long the connection stays open without a request.
const LINGER: Duration = Duration::from_secs(10);

type Request = (u64, Notifier);

static REQUESTS: OnceLock<Sender<Request>> = OnceLock::new();

thread_local! {
    /// What the forwarder, which has the same thread, has last reported.
    pub(super) static METRICS: Cell<OutboxMetrics> = Cell::default();
}

/// `notifier` gets the result as `Input::OutboxListed`.
pub(crate) fn list(request: u64, notifier: Notifier) {
    if let Some((request, notifier)) =
        REQUESTS.get().and_then(|queue| queue.try_send((request, notifier)).err()).map(|full| full.into_inner())
    {
        notifier.notify_input(Input::OutboxListed {
            request,
            rows: Err("too many requests wait for the database".to_owned()),
        });
    }
}

/// Returns the queue for [`run`].
pub(super) fn open_queue() -> Receiver<Request> {
    let (sender, receiver) = channel(REQUESTS_MAX);
    REQUESTS.get_or_init(|| sender);
    receiver
}

pub(super) async fn run(server: Server, tables: Tables, mut queue: Receiver<Request>) {
    let (mut session, mut requests) = (None, Vec::new());
    loop {
        if timeout(LINGER, queue.recv_many(&mut requests, REQUESTS_MAX)).await.is_err() {
            session = None;
            continue;
        }
        let inspect = async {
            // The database may have closed a kept connection.
            if let Some(open) = &session
                && let Ok(inspection) = Session::inspect(open).await
            {
                return Ok(exported(inspection));
            }
            session = None;
            let open = database::open(&server, &tables, 0).await?;
            Ok::<_, String>(exported(session.insert(open).inspect().await?))
        };
        let rows = inspect.await;
        for (request, notifier) in requests.drain(..) {
            notifier.notify_input(Input::OutboxListed { request, rows: rows.clone() });
        }
    }
}

fn exported(Inspection { is_pending, rows }: Inspection) -> OutboxRows {
    let export = |StuckRow { id, key, channel, group, is_command, error, age }| OutboxRow {
        id,
        key,
        channel,
        group,
        is_command,
        error,
        age,
    };
    OutboxRows { is_pending, metrics: METRICS.get(), rows: rows.into_iter().map(export).collect() }
}
