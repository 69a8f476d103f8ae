//! Runs the forwarder's state machine: one task for the database, and one for each connection to the node.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;
use wrs_core::config::Secret;
use wrs_core::host::OutboxMetrics;
use wrs_core::unstable::event::Event as Logged;
use wrs_outbox::sql::Tables;
use wrs_outbox::{
    Action, Counts, Event, Failure, Forwarder, Input, Metrics, Note, Reply, Request, Settings, Statement, Stream, Time,
};

use super::publisher::Publisher;
use super::url::Server;
use super::{HOLDS_LEASE, Node, database};
use crate::process::clock;

/// The forwarder has at most one statement or request in flight on each queue, which bounds them all.
pub(super) type Inputs = UnboundedSender<Input>;

/// The clock of the shards, which compare a request's deadline with it.
fn now() -> Time {
    Time::from_nanos(clock::now().as_nanos())
}

/// A task that turns each job into an input. Dropping it ends the job in flight.
struct Worker<J> {
    jobs: UnboundedSender<J>,
    task: JoinHandle<()>,
}

impl<J: 'static> Worker<J> {
    fn start(inputs: &Inputs, mut run: impl AsyncFnMut(J) -> Input + 'static) -> Self {
        let ((jobs, mut queue), inputs) = (unbounded_channel(), inputs.clone());
        let task = spawn_local(async move {
            while let Some(job) = queue.recv().await {
                _ = inputs.send(run(job).await);
            }
        });
        Worker { jobs, task }
    }

    fn send(&self, job: J) {
        // The task ends only with this value.
        _ = self.jobs.send(job);
    }
}

impl<J> Drop for Worker<J> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn start_database(inputs: &Inputs, server: Server, tables: Tables, data_bytes_max: usize) -> Worker<Statement> {
    let mut session = None;
    Worker::start(inputs, async move |statement: Statement| {
        let result = match (&statement, &session) {
            (Statement::Connect, _) | (_, None) => {
                session = None;
                database::open(&server, &tables, data_bytes_max).await.map(|opened| {
                    session = Some(opened);
                    Reply::Done
                })
            }
            (_, Some(session)) => session.execute(&statement).await,
        };
        if matches!(result, Err(Failure::Outage(_))) {
            session = None;
        }
        Input::Executed(result)
    })
}

/// Runs until the process ends.
pub(super) async fn run(
    (server, tables): (Server, Tables),
    settings: Settings,
    (node, token): (Node, Secret),
    (inputs, mut queue): (Inputs, UnboundedReceiver<Input>),
) {
    let database = start_database(&inputs, server, tables, settings.body_bytes_max);
    let (adopt, mut forwarder, mut actions) = (Rc::from(node.adopt), Forwarder::new(settings), Vec::new());
    let publisher = || Publisher::new(Rc::clone(&adopt), token.clone());
    let mut own = publisher();
    let prober = Worker::start(&inputs, async move |()| Input::Probed(own.probe().await));
    let mut streams = BTreeMap::<Stream, Worker<Request>>::new();
    let mut input = Input::Wake;
    loop {
        forwarder.handle(now(), input, &mut actions);
        for action in actions.drain(..) {
            match action {
                Action::Execute(statement) => database.send(statement),
                Action::Probe => prober.send(()),
                Action::Send(stream, request) => {
                    let start = || {
                        let mut own = publisher();
                        Worker::start(&inputs, async move |request| {
                            Input::Responded(stream, own.publish(&request).await)
                        })
                    };
                    streams.entry(stream).or_insert_with(start).send(request);
                }
                Action::Cancel(stream) => drop(streams.remove(&stream)),
                Action::Log(event) => node.log.write(logged(event)),
                Action::Report(metrics) => {
                    super::lister::METRICS.set(exported(metrics));
                    (node.report)(exported(metrics));
                }
            }
        }
        HOLDS_LEASE.store(forwarder.has_lease(), Ordering::SeqCst);
        let next = match forwarder.next_wake() {
            Some(wake) => timeout(wake.saturating_sub(now()), queue.recv()).await.ok().flatten(),
            None => queue.recv().await,
        };
        input = next.unwrap_or(Input::Wake);
    }
}

fn logged(event: Event) -> Logged {
    match event {
        Event::Connected => Logged::OutboxConnected,
        Event::Unavailable(reason) => Logged::OutboxUnavailable { reason },
        Event::Foreign(reason) => Logged::OutboxForeign { reason },
        Event::LeaseAcquired => Logged::OutboxLeaseAcquired,
        Event::LeaseEnded(reason) => Logged::OutboxLeaseEnded { reason },
        Event::Refused(Note { count, channel, reason }) => Logged::OutboxRowsRefused { count, channel, reason },
        Event::Waiting(Note { count, channel, reason }) => Logged::OutboxRowsWaiting { count, channel, reason },
        Event::OutcomeUnknown(Note { count, channel, reason }) => {
            Logged::OutboxOutcomeUnknown { count, channel, reason }
        }
        Event::Cancelled(Note { count, channel, .. }) => Logged::OutboxRowsCancelled { count, channel },
    }
}

fn exported(metrics: Metrics) -> OutboxMetrics {
    let Metrics { is_connected, is_forwarding, is_foreign, is_stranded, counts, published } = metrics;
    let Counts { backlog, waiting, refused, oldest } = counts;
    OutboxMetrics { is_connected, is_forwarding, is_foreign, is_stranded, backlog, waiting, oldest, refused, published }
}
