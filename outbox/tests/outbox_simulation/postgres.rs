//! Replays a run on a real PostgreSQL, with the forwarder's SQL. Every result must be that of the model, apart from times.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use tokio_postgres::{Client, NoTls, SimpleQueryMessage, SimpleQueryRow};
use wrs_outbox::sql::{self, Connection, Session, Tables};
use wrs_outbox::{Failure, Reply, Statement};

use crate::table::{Change, POISON, Step};

/// PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// A server that listens only on a Unix socket in its own folder.
pub(crate) struct Postgres {
    folder: PathBuf,
    is_root: bool,
}

impl Postgres {
    pub(crate) fn start() -> Self {
        let folder = std::env::temp_dir().join(format!("wrs-outbox-{}", std::process::id()));
        std::fs::create_dir(&folder).unwrap();
        let postgres = Postgres { is_root: folder.metadata().unwrap().uid() == 0, folder };
        if postgres.is_root {
            chown(&postgres.folder, Some(NOBODY), None).unwrap();
        }
        assert!(postgres.run("initdb", &["-U", "test", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"]));
        let options = format!("-F -h '' -k {}", postgres.folder.display());
        assert!(postgres.run("pg_ctl", &["start", "-l", "log", "-o", &options]));
        postgres
    }

    fn run(&self, program: &str, arguments: &[&str]) -> bool {
        // Debian keeps the server's programs out of PATH.
        let versions = Path::new("/usr/lib/postgresql").read_dir().into_iter().flatten().flatten();
        let mut command = Command::new(
            versions.map(|version| version.path().join("bin").join(program)).max().unwrap_or(program.into()),
        );
        if self.is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        command.args(arguments).args(["-D", "data"]).current_dir(&self.folder).stdout(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    }

    async fn connect(&self) -> Link {
        let (client, connection) = tokio_postgres::Config::new()
            .host_path(&self.folder)
            .user("test")
            .dbname("postgres")
            .connect(NoTls)
            .await
            .unwrap();
        tokio::spawn(connection);
        Link(Rc::new(client))
    }

    pub(crate) async fn replay(&self, seed: u64, trace: &[Step]) {
        let (admin, tables) = (self.connect().await, Tables::parse(&format!("s{seed}.outbox"), None).unwrap());
        let table = tables.name().to_owned();
        admin
            .run(&format!(
                "CREATE SCHEMA s{seed}; SET search_path = s{seed}; {} CREATE TABLE switch AS SELECT false AS is_on;
                 CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                     IF (SELECT is_on FROM s{seed}.switch) THEN RAISE '{POISON}'; END IF; RETURN coalesce(NEW, OLD); END $$;
                 CREATE TRIGGER reject BEFORE DELETE OR UPDATE OF error ON outbox FOR EACH ROW
                     WHEN (OLD.data LIKE '%{POISON}%') EXECUTE FUNCTION reject()",
                tables.schema()
            ))
            .await;
        let own = self.connect().await;
        let session = Session::open(own.clone(), tables, 1_000).await.unwrap();
        // The real number of each of the model's transactions, and the connections of the open ones.
        let (mut numbers, mut open, mut idle) = (BTreeMap::<u64, u64>::new(), BTreeMap::<u64, Link>::new(), Vec::new());
        for (index, step) in trace.iter().enumerate() {
            match step {
                Step::Change(Change::Begin(transaction)) => {
                    let link = match idle.pop() {
                        Some(link) => link,
                        None => self.connect().await,
                    };
                    numbers.insert(
                        *transaction,
                        link.run("BEGIN; SELECT pg_current_xact_id()").await[0].get(0).unwrap().parse().unwrap(),
                    );
                    open.insert(*transaction, link);
                }
                Step::Change(Change::Insert(transaction, row)) => {
                    let (key, channel, data) = (&row.key, &row.channel, row.data.as_ref().unwrap());
                    let options = row.options.as_ref().map_or("NULL".to_owned(), |options| format!("'{options}'"));
                    let values = format!("('{key}', '{channel}', '{data}', {options})");
                    open[transaction]
                        .run(&format!("INSERT INTO {table} (key, channel, data, options) VALUES {values}"))
                        .await;
                }
                Step::Change(Change::Lock(transaction, key)) => {
                    open[transaction].run(&format!("SELECT FROM {table} WHERE key = '{key}' FOR UPDATE")).await;
                }
                Step::Change(Change::End(transaction, commits)) => {
                    let link = open.remove(transaction).unwrap();
                    link.run(if *commits { "COMMIT" } else { "ROLLBACK" }).await;
                    idle.push(link);
                }
                Step::Change(Change::Trigger(is_on)) => {
                    _ = admin.run(&format!("UPDATE switch SET is_on = {is_on}")).await
                }
                Step::Change(Change::ClearErrors) => {
                    _ = admin.run("UPDATE outbox SET error = NULL WHERE error IS NOT NULL").await
                }
                Step::Change(Change::RestartIds) => _ = admin.run("SELECT setval('outbox_id_seq', 1, false)").await,
                Step::Change(Change::Adopt(standing)) => _ = session.adopt(standing).await.unwrap(),
                Step::Statement(statement, was_expired, expected) => {
                    let mut statement = statement.clone();
                    match &mut statement {
                        // A lease that was released keeps its time.
                        Statement::Watch | Statement::Acquire { .. } => {
                            let shift = if *was_expired { "-1 h" } else { "1 h" };
                            admin.run(&format!("UPDATE outbox_lease SET expires = now() + interval '{shift}' WHERE expires > 'epoch'")).await;
                        }
                        Statement::Wait { scope, .. } | Statement::ReadNew { scope, .. } => {
                            scope
                                .stragglers
                                .iter_mut()
                                .for_each(|(transaction, _)| *transaction = numbers[&*transaction]);
                        }
                        _ => {}
                    }
                    if let Statement::Wait { duration, .. } = &mut statement {
                        *duration = Duration::from_micros(1).min(*duration);
                    }
                    // A deletion that fails may have removed some rows, depending on which have ever been locked.
                    if expected.is_err() {
                        own.run("BEGIN").await;
                    }
                    let mut actual = session.execute(&statement).await.map(without_times);
                    if expected.is_err() {
                        own.run("ROLLBACK").await;
                    }
                    // The real server has further transactions, so it lists more of the youngest ones.
                    if let (Ok(Reply::Renewed(own, real)), Ok(Reply::Renewed(model_own, model))) =
                        (&mut actual, expected)
                    {
                        assert!(numbers.values().all(|number| number < own));
                        assert!(
                            model.iter().all(|transaction| real.contains(&numbers[transaction])),
                            "seed {seed}, step {index}"
                        );
                        assert!(
                            numbers
                                .iter()
                                .all(|(transaction, number)| open.contains_key(transaction) || !real.contains(number))
                        );
                        actual = Ok(Reply::Renewed(*model_own, model.clone()));
                    }
                    assert_eq!(actual, expected.clone().map(without_times), "seed {seed}, step {index}: {statement:?}");
                }
            }
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.run("pg_ctl", &["stop", "-m", "immediate"]);
        _ = std::fs::remove_dir_all(&self.folder);
    }
}

fn without_times(mut reply: Reply) -> Reply {
    match &mut reply {
        Reply::Lease(lease) => lease.counts.oldest = Duration::ZERO,
        Reply::Counted(counts, _) => counts.oldest = Duration::ZERO,
        Reply::Acquired(age) => *age = age.and(Some(Duration::ZERO)),
        Reply::Rows(rows) => {
            rows.iter_mut().for_each(|row| (row.age, row.sent) = (Duration::ZERO, row.sent.and(Some(Duration::ZERO))))
        }
        _ => {}
    }
    reply
}

#[derive(Clone)]
struct Link(Rc<Client>);

impl Link {
    async fn run(&self, text: &str) -> Vec<SimpleQueryRow> {
        self.query(text).await.unwrap().0
    }
}

impl Connection for Link {
    type Row = SimpleQueryRow;

    async fn query(&self, text: &str) -> Result<(Vec<SimpleQueryRow>, u64), Failure> {
        let messages = self.0.simple_query(text).await.map_err(|error| {
            let error = error.as_db_error().unwrap();
            sql::failure(error.code().code(), error.message())
        })?;
        let Some(&SimpleQueryMessage::CommandComplete(affected)) = messages.last() else { panic!("{text} is empty") };
        let row = |message| if let SimpleQueryMessage::Row(row) = message { Some(row) } else { None };
        Ok((messages.into_iter().filter_map(row).collect(), affected))
    }

    fn column(row: &SimpleQueryRow, index: usize) -> Option<&str> {
        row.try_get(index).ok()?
    }
}
