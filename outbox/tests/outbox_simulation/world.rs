//! One run: several forwarders, an application, and the faults that the seed selects.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::json;
use wrs_outbox::{
    Action, Event, Failure, Forwarder, Input, LEASE, Metrics, Request, Row, Settings, Standing, Statement, Stream, Time,
};

use crate::channels::{Channels, Obstacle, Record};
use crate::table::{Change, POISON, Table};

const ROWS_MAX: usize = 8;
const CHANNELS: [&str; 4] = ["a", "b", "c", "groups"];
const GROUPS: u64 = 6;
/// The channels that lack a namespace for most of a run.
const MISSING: u64 = 20;
/// The application and the faults stop here. The table must then become empty, and the forwarders idle.
const BUSY_END: Time = Time::from_secs(40);
const IDLE_START: Time = Time::from_secs(85);
const END: Time = Time::from_secs(90);
/// "Another takes over within 10 seconds of a crash or a freeze."
const TAKEOVER: Duration = Duration::from_secs(10);
const LATENCY: Duration = Duration::from_millis(1);

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// What happens to a server. All of it waits while the server is frozen.
#[derive(Debug)]
enum Local {
    Input(Input),
    Wake,
    /// Its shard takes up a request, which has this number.
    Publish(Stream, u64, Request),
    Respond(Stream, u64, Input),
    Probe,
}

#[derive(Debug)]
enum Happening {
    /// With the server's index and its process.
    Local(usize, u64, Local),
    /// The database takes up a statement, which may wait until this time.
    Execute(usize, u64, Statement, Time),
    Start(usize),
    Transact,
    End(u64, bool),
    Change(Change),
    Obstruct,
    Fail,
    /// A server of the first installation joins another cluster.
    Merge(usize),
    /// The ids restart, and new rows get those of refused ones.
    RestartIds,
    /// The last row shows the holder, who may be new, where the deleted ones end.
    LastRow,
    Check,
}

#[derive(Default)]
struct Server {
    forwarder: Option<Forwarder>,
    standing: Option<Standing>,
    process: u64,
    wake: Option<Time>,
    /// The number of each request in flight.
    requests: BTreeMap<Stream, u64>,
    frozen_until: Time,
    unready_until: Time,
    lacks_storage_until: Time,
    metrics: Metrics,
    idle_statements: u64,
}

#[derive(Default)]
pub(crate) struct World {
    random: u64,
    now: Time,
    serial: u64,
    queue: BTreeMap<(Time, u64), Happening>,
    pub(crate) table: Table,
    channels: Channels,
    servers: Vec<Server>,
    lanes_max: usize,
    outage_until: Time,
    /// The ids of the installations that may publish, each until a time.
    rightful: BTreeMap<String, Time>,
    /// The rows that the logs report as `outbox-outcome-unknown`.
    logged_unknown: u64,
    is_traced: bool,
}

impl World {
    /// Panics if a guarantee is broken.
    pub(crate) fn run(seed: u64) -> World {
        let is_traced = std::env::var_os("WRS_SIM_TRACE").is_some();
        let mut world = World { random: seed, is_traced, ..World::default() };
        world.plan();
        while let Some(((now, _), happening)) = world.queue.pop_first().filter(|((time, _), _)| *time < END) {
            world.now = now;
            world.on(happening);
        }
        world.check_end();
        world
    }

    /// SplitMix64.
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    fn within(&mut self, limit_ms: u64) -> Time {
        self.now + millis(1 + self.below(limit_ms))
    }

    fn at(&mut self, time: Time, happening: Happening) {
        self.serial += 1;
        self.queue.insert((time, self.serial), happening);
    }

    fn local(&mut self, time: Time, index: usize, local: Local) {
        self.at(time, Happening::Local(index, self.servers[index].process, local));
    }

    fn excuse(&mut self, until: Time) {
        self.channels.excused_until = until.max(self.channels.excused_until);
    }

    /// Two servers are the installation `own`. The third is a stranger, and starts first unless it would become the owner.
    fn plan(&mut self) {
        let stranger = ["", "staging", "trial restored"][self.below(3) as usize];
        for (index, standing) in ["own", "own", stranger].into_iter().enumerate() {
            self.servers.push(Server { standing: Some(Standing::parse(standing)), ..Server::default() });
            let start = self.within(500) + millis([2_000, 2_000, if stranger == "staging" { 3_000 } else { 0 }][index]);
            self.at(start, Happening::Start(index));
        }
        self.rightful = [("own".to_owned(), Time::MAX), (String::new(), millis(4_500))].into();
        self.excuse(millis(4_500));
        self.lanes_max = if self.below(8) == 0 { 2 * ROWS_MAX } else { 1_000 };
        for number in 0..MISSING {
            let end = self.within(45_000);
            self.channels.obstruct((format!("missing{number}"), None), Obstacle::Missing, end);
        }
        // One transaction stays open throughout, as a forgotten session does.
        if self.below(2) == 0 {
            self.table.begin(self.now);
        }
        for happening in [Happening::Transact, Happening::Obstruct, Happening::Check] {
            self.at(millis(100), happening);
        }
        for _ in 0..self.below(4) {
            let time = self.within(32_000) + millis(5_000);
            self.at(time, Happening::Fail);
        }
        self.at(millis(81_000), Happening::LastRow);
        if self.below(4) == 0 {
            self.at(millis(68_000), Happening::Merge(0));
            self.at(millis(70_000), Happening::Merge(1));
        } else if self.below(3) == 0 {
            self.at(millis(70_000), Happening::RestartIds);
        }
    }

    fn on(&mut self, happening: Happening) {
        if self.is_traced
            && !matches!(
                happening,
                Happening::Check
                    | Happening::Execute(..)
                    | Happening::Local(_, _, Local::Wake | Local::Publish(..) | Local::Respond(..))
            )
        {
            eprintln!("{:?} {happening:?}", self.now);
        }
        match happening {
            Happening::Local(index, process, _) if self.servers[index].process != process => {}
            Happening::Local(index, _, local) if self.now < self.servers[index].frozen_until => {
                // Its threads resume in any order.
                let time = self.servers[index].frozen_until + millis(self.below(3));
                self.local(time, index, local);
            }
            Happening::Local(index, _, local) => self.on_local(index, local),
            Happening::Execute(index, process, statement, until) => self.execute(index, process, statement, until),
            Happening::Start(index) => self.start(index),
            Happening::Transact => self.transact(),
            Happening::End(transaction, commits) => {
                self.table.change(self.now, Change::End(transaction, commits));
                let rows = self.channels.records.iter_mut().filter(|record| record.transaction == transaction);
                rows.for_each(|record| record.committed = commits.then_some(self.now));
            }
            Happening::Change(change) => self.table.change(self.now, change),
            Happening::Obstruct => self.obstruct(),
            Happening::Fail => self.fail(),
            Happening::Merge(index) if self.rightful["own"] == Time::MAX => {
                self.servers[index].standing = Some(Standing::parse("merged"));
                self.rightful.insert("merged".to_owned(), Time::MAX);
                // Permitted by docs/spec/transactions.md#owners: the table follows a merge after the time of a lease.
                self.excuse(self.now + TAKEOVER);
                self.insert(1, true, millis(2_000));
            }
            Happening::Merge(_) => {}
            Happening::LastRow => self.insert(1, true, LATENCY),
            Happening::RestartIds => {
                self.table.change(self.now, Change::RestartIds);
                let transaction = self.table.begin(self.now);
                (0..40).for_each(|_| self.insert_row(transaction, ("a".to_owned(), None), "closed"));
                self.insert_row(transaction, ("a".to_owned(), None), "");
                self.at(self.now, Happening::End(transaction, true));
                // Permitted by docs/spec/transactions.md#waiting-rows: rows with ids that have restarted wait for the next count.
                self.excuse(self.now + millis(2_000));
            }
            Happening::Check => {
                self.channels.check_waits(self.now, self.lanes_max < MISSING as usize);
                self.at(self.now + millis(100), Happening::Check);
            }
        }
    }

    fn start(&mut self, index: usize) {
        self.serial += 1;
        let settings = Settings {
            process: self.serial.to_string(),
            rows_max: ROWS_MAX,
            lanes_max: self.lanes_max,
            body_bytes_max: 700,
            is_same_name: |one, other| one == other,
            millis: |_| None,
        };
        let server = &mut self.servers[index];
        (server.forwarder, server.process, server.wake) = (Some(Forwarder::new(settings)), self.serial, None);
        self.local(self.now, index, Local::Input(Input::Wake));
    }

    fn transact(&mut self) {
        let (count, commits) = ([1, 1, 2, 3, 4, 20][self.below(6) as usize], self.below(8) > 0);
        let duration = [1, 1, 30, 30, 300, 4_000][self.below(6) as usize];
        let duration = millis(1 + self.below(duration));
        self.insert(count, commits, duration);
        let gap = [5, 200, 1_200][self.below(3) as usize];
        let next = self.within(gap);
        if next < BUSY_END {
            self.at(next, Happening::Transact);
        }
    }

    fn insert(&mut self, count: usize, commits: bool, duration: Duration) {
        let transaction = self.table.begin(self.now);
        for _ in 0..count {
            let channel = match CHANNELS.get(self.below(5) as usize) {
                Some(channel) => (*channel).to_owned(),
                None => format!("missing{}", self.below(MISSING)),
            };
            let has_groups = matches!(channel.as_str(), "groups" | "b" | "c" | "missing0");
            let group = Some(self.below(GROUPS + 1)).filter(|group| has_groups && *group < GROUPS);
            let kind = match self.below(40) {
                0 => "invalid",
                1 => "closed",
                2..6 if channel == "c" => POISON,
                6..12 if group.is_some() => "cancel",
                12 => "recheck",
                13 if self.below(4) == 0 => "closed recheck",
                _ => "",
            };
            let group = group.filter(|_| !kind.contains("recheck"));
            self.insert_row(transaction, (channel, group.map(|group| format!("g{group}"))), kind);
        }
        self.at(self.now + duration, Happening::End(transaction, commits));
    }

    fn insert_row(&mut self, transaction: u64, (channel, group): (String, Option<String>), kind: &str) {
        let options = match (&group, kind) {
            (Some(group), "cancel") => Some(format!(r#"{{"type": "cancel-group", "group": "{group}"}}"#)),
            (Some(group), _) => Some(format!(r#"{{"group": "{group}"}}"#)),
            (None, _) => kind.contains("recheck").then(|| r#"{"type": "recheck"}"#.to_owned()),
        };
        let index = self.channels.records.len();
        // Some libraries encode the options twice.
        let options = options.map(|text| if index.is_multiple_of(3) { json!(text).to_string() } else { text });
        let (key, data) = (format!("00000000-0000-0000-0000-{index:012}"), Some(format!("{index} {kind}")));
        self.table.change(
            self.now,
            Change::Insert(transaction, Row { key, channel: channel.clone(), data, options, ..Row::default() }),
        );
        let mut record = Record::default();
        (record.place, record.transaction, record.began) = ((channel, group), transaction, self.now);
        record.is_bad = matches!(kind, "invalid" | "closed" | "closed recheck");
        (record.is_cancel, record.is_recheck) = (kind == "cancel", kind.contains("recheck"));
        self.channels.were_full.extend(record.is_cancel.then(|| record.place.clone()));
        self.channels.records.push(record);
    }

    fn obstruct(&mut self) {
        let (end, channel) = (self.within(8_000), CHANNELS[self.below(4) as usize].to_owned());
        match self.below(10) {
            0 | 1 => self.channels.obstruct((channel, None), Obstacle::Full, end),
            2..5 => {
                let group = format!("g{}", self.below(GROUPS));
                self.channels.obstruct(("groups".to_owned(), Some(group)), Obstacle::Full, end)
            }
            5 => {
                let latency = millis([300, 600, 2_000, 60_000][self.below(4) as usize]);
                self.channels.obstruct(("b".to_owned(), None), Obstacle::Slow(latency), end)
            }
            6 | 7 => {
                let free = self.table.visible().filter(|stored| !stored.is_refused() && !self.table.is_locked(stored));
                if let Some(row) =
                    free.min_by_key(|stored| stored.row.channel != channel).map(|stored| stored.row.clone())
                {
                    let transaction = self.table.begin(self.now);
                    self.table.change(self.now, Change::Lock(transaction, row.key));
                    self.channels.obstruct((row.channel, None), Obstacle::Locked, end);
                    self.at(end, Happening::End(transaction, true));
                }
            }
            8 => {
                self.table.change(self.now, Change::Trigger(true));
                self.channels.obstruct(("c".to_owned(), None), Obstacle::Locked, end);
                self.at(end, Happening::Change(Change::Trigger(false)));
            }
            _ if self.table.visible().all(|stored| !stored.is_refused() || !self.table.is_locked(stored)) => {
                self.table.change(self.now, Change::ClearErrors)
            }
            _ => {}
        }
        let next = self.within(4_000);
        if next < BUSY_END {
            self.at(next, Happening::Obstruct);
        }
    }

    /// Hits the holder of the lease during a request. In every other second, that is one whose new rows are stored already.
    fn fail(&mut self) {
        let is_stored = |row: &Row| row.lane.is_empty() && self.channels.record(row).is_stored;
        let is_due = self.now.as_secs().is_multiple_of(2) || self.table.visible().any(|stored| is_stored(&stored.row));
        let Some(index) = self.servers.iter().position(|server| is_due && !server.requests.is_empty()) else {
            if self.now < BUSY_END {
                self.at(self.now + LATENCY, Happening::Fail);
            }
            return;
        };
        let (now, end, kind) = (self.now, self.within(9_000), self.below(8));
        let is_alone = self.rightful["own"] < Time::MAX || now < self.channels.excused_until;
        self.excuse(now + TAKEOVER + if is_alone { end - now } else { Duration::ZERO });
        let server = &mut self.servers[index];
        match kind {
            0 | 1 => {
                if kind == 1 {
                    self.on_local(index, Local::Input(Input::Stop));
                }
                let server = &mut self.servers[index];
                (server.forwarder, server.process, server.requests) = (None, 0, BTreeMap::new());
                self.at(end, Happening::Start(index));
            }
            2 => server.frozen_until = end,
            3 => {
                self.outage_until = end;
                self.excuse(end + TAKEOVER);
            }
            4 => {
                let (stream, _) = server.requests.pop_first().unwrap();
                self.local(now + 3 * LATENCY, index, Local::Input(Input::Responded(stream, Err("reset".to_owned()))));
            }
            5 => server.unready_until = end,
            // It must hand over to a node that can reach the storage.
            6 if !is_alone => {
                server.lacks_storage_until = now + millis(25_000);
                self.excuse(now + millis(15_000));
                self.queue.retain(|_, happening| !matches!(happening, Happening::Fail));
            }
            _ => {
                let standing = self.servers[2].standing.clone().unwrap();
                self.rightful.insert("own".to_owned(), self.rightful["own"].min(now + LEASE));
                self.rightful.insert(standing.id().to_owned(), Time::MAX);
                if standing == Standing::Guest {
                    // The installation would take a table without an owner again.
                    self.rightful.insert("own".to_owned(), Time::MAX);
                    self.rightful.insert(String::new(), now + 2 * TAKEOVER);
                }
                self.table.change(now, Change::Adopt(standing));
            }
        }
    }

    fn execute(&mut self, index: usize, process: u64, statement: Statement, until: Time) {
        if let Statement::Wait { scope, .. } = &statement {
            let passed = self.table.dead_rows(scope);
            assert!(self.now < IDLE_START || passed == 0, "an idle forwarder passes {passed} deleted rows");
            if self.now < until && self.table.new_rows(scope).next().is_none() {
                return self.at(until.min(self.now + millis(16)), Happening::Execute(index, process, statement, until));
            }
        }
        if let Statement::Delete(rows) = &statement {
            assert!(rows.iter().all(|row| self.channels.record(row).is_stored), "a row is deleted, but not published");
        }
        if self.is_traced {
            eprintln!("{:?} {index} {statement:?}", self.now);
        }
        let is_down = self.now < self.outage_until;
        // A statement can take effect although its result is lost.
        let before =
            matches!(statement, Statement::Purge(_)).then(|| self.table.visible().map(|stored| stored.row.clone()));
        let before: Vec<Row> = before.into_iter().flatten().collect();
        let result = (!is_down || self.below(2) == 0).then(|| self.table.execute(self.now, &statement));
        before.iter().filter(|row| self.table.find(row).is_none()).for_each(|row| self.channels.on_purged(row));
        let result = result.filter(|_| !is_down).unwrap_or(Err(Failure::Outage("down".to_owned())));
        self.at(self.now + LATENCY, Happening::Local(index, process, Local::Input(Input::Executed(result))));
    }

    fn publish(&mut self, index: usize, stream: Stream, number: u64, request: &Request) {
        let (server, coin) = (&self.servers[index], number.is_multiple_of(2));
        let limit = request.patience.min(request.deadline.saturating_sub(self.now));
        let (duration, status, body) = if limit.is_zero() || self.now < server.lacks_storage_until {
            let count = String::from_utf8_lossy(&request.body).matches("\"channels\"").count();
            let code = (!limit.is_zero()).then_some("storage-unavailable");
            (Duration::ZERO, 200, json!({"data": vec![json!({"status": 503, "code": code}); count]}))
        } else {
            let has_lease =
                self.table.holder.process() == server.process.to_string() && !self.table.is_expired(self.now);
            assert!(has_lease, "server {index} publishes without the lease");
            let id = server.standing.as_ref().unwrap().id();
            assert!(self.rightful.get(id).is_some_and(|until| self.now < *until), "a stranger, {id:?}, publishes");
            self.channels.publish(self.now, &request.body, limit, coin)
        };
        if self.is_traced {
            eprintln!("{:?} {index} {stream:?} {} {body}", self.now, String::from_utf8_lossy(&request.body));
        }
        let response = Input::Responded(stream, Ok((status, body.to_string().into_bytes())));
        self.local(self.now + duration + LATENCY, index, Local::Respond(stream, number, response));
    }

    fn on_local(&mut self, index: usize, local: Local) {
        let (now, server) = (self.now, &mut self.servers[index]);
        let input = match local {
            Local::Publish(stream, number, _) | Local::Respond(stream, number, _)
                if server.requests.get(&stream) != Some(&number) =>
            {
                return;
            }
            Local::Publish(stream, number, request) => return self.publish(index, stream, number, &request),
            Local::Respond(stream, _, input) => {
                server.requests.remove(&stream);
                input
            }
            Local::Probe => Input::Probed(server.standing.clone().filter(|_| now >= server.unready_until)),
            Local::Wake if server.wake.take_if(|wake| *wake <= now).is_none() => return,
            Local::Wake => Input::Wake,
            Local::Input(input) => input,
        };
        let (Some(forwarder), mut actions) = (&mut server.forwarder, Vec::new()) else { return };
        forwarder.handle(now, input, &mut actions);
        let wake = forwarder.next_wake();
        if let Some(wake) = wake.filter(|wake| server.wake.is_none_or(|earlier| *wake < earlier)) {
            assert!(wake > now, "server {index} spins: {forwarder:?}");
            server.wake = Some(wake);
            self.local(wake, index, Local::Wake);
        }
        actions.into_iter().for_each(|action| self.perform(index, action));
    }

    fn perform(&mut self, index: usize, action: Action) {
        let (next, server) = (self.now + LATENCY, &mut self.servers[index]);
        match action {
            Action::Execute(statement) => {
                server.idle_statements += u64::from(self.now >= IDLE_START);
                let until = if let Statement::Wait { duration, .. } = statement { next + duration } else { next };
                let process = server.process;
                self.at(next, Happening::Execute(index, process, statement, until));
            }
            Action::Probe => self.local(next, index, Local::Probe),
            Action::Send(stream, request) => {
                self.serial += 1;
                assert!(server.requests.insert(stream, self.serial).is_none(), "{stream:?} has two requests");
                self.local(next, index, Local::Publish(stream, self.serial, request));
            }
            Action::Cancel(stream) => {
                server.requests.remove(&stream);
                self.channels.cancelled = self.now;
            }
            // Permitted by docs/spec/transactions.md#owners: a node without storage holds the lease for a while before it offers it.
            Action::Log(Event::LeaseAcquired) if self.now < server.lacks_storage_until => {
                self.excuse(self.now + millis(15_000))
            }
            Action::Report(metrics) => server.metrics = metrics,
            Action::Log(Event::OutcomeUnknown(note)) => self.logged_unknown += note.count,
            Action::Log(Event::Unavailable(why)) => assert_eq!(why, "down", "a row counts as an outage"),
            Action::Log(event) if self.is_traced => eprintln!("{:?} {index} {event:?}", self.now),
            Action::Log(_) => {}
        }
    }

    fn check_end(&self) {
        let bad = self
            .channels
            .records
            .iter()
            .filter(|record| record.is_bad && !record.is_purged && record.committed.is_some())
            .count();
        let left: Vec<_> = self.table.visible().collect();
        assert!(
            left.len() == bad && left.iter().all(|stored| stored.has_error),
            "{bad} rows are bad, and these are left: {left:?}"
        );
        assert!(self.logged_unknown <= self.channels.unknown, "a row that was not published is reported as unknown");
        assert_eq!(self.servers.iter().filter(|server| server.metrics.is_forwarding).count(), 1);
        for Server { metrics, standing, idle_statements, .. } in &self.servers {
            assert!(
                *idle_statements <= 5 * (END - IDLE_START).as_secs(),
                "an idle forwarder sends {idle_statements} statements"
            );
            assert_eq!(metrics.is_foreign, standing.as_ref().unwrap().id() != self.table.holder.owner());
            assert_eq!((metrics.counts.backlog, metrics.counts.refused, metrics.is_stranded), (0, bad as u64, false));
        }
    }
}
