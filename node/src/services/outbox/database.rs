//! The connection to PostgreSQL.

use std::error::Error;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::config::Host;
use tokio_postgres::{Client, SimpleQueryMessage, SimpleQueryRow};
use wrs_outbox::Failure;
use wrs_outbox::sql::{self, Connection, Session, TIMEOUT, Tables};

use super::url::{Server, one_per_host};

/// Says what has failed. The driver's errors contain no part of the URL, and the server's at most the user and the database.
fn describe(error: &tokio_postgres::Error) -> Failure {
    Failure::Outage(match (error.as_db_error(), error.source()) {
        (Some(error), _) => return sql::failure(error.code().code(), error.message()),
        (None, Some(cause)) => match cause.downcast_ref().and_then(crate::services::tls::describe) {
            Some(why) if cause.downcast_ref().is_some_and(crate::services::tls::is_wrong_name) => {
                format!(
                    "{why}; issue one with that subjectAltName, or list the server's own certificate in sslrootcert"
                )
            }
            Some(why) => why.replace("SSL_CERT_FILE", "sslrootcert"),
            None => format!("{error}: {cause}"),
        },
        (None, None) => error.to_string(),
    })
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, tokio_postgres::Error>>,
) -> Result<T, Failure> {
    let late = |_| Failure::Outage(format!("the database has not responded within {} seconds", limit.as_secs()));
    timeout(limit, call).await.map_err(late)?.map_err(|error| describe(&error))
}

pub(super) struct Database {
    client: Client,
    connection: JoinHandle<Result<(), tokio_postgres::Error>>,
}

impl Drop for Database {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// The driver tries each address of a name in turn. It also reports a name that has none.
async fn count_addresses(config: &tokio_postgres::Config) -> u32 {
    let ([Host::Tcp(name)], []) = (config.get_hosts(), config.get_hostaddrs()) else { return 1 };
    let count = tokio::net::lookup_host((name.as_str(), 0)).await.map_or(1, Iterator::count);
    u32::try_from(count).unwrap_or(u32::MAX).max(1)
}

/// Connects to the first host that responds, and tries the tables. Each host has its own time limit, because the driver's covers only the
/// handshake of TCP.
pub(super) async fn open(
    server: &Server,
    tables: &Tables,
    data_bytes_max: usize,
) -> Result<Session<Database>, Failure> {
    let mut failure = Failure::Outage("the URL has no host".to_owned());
    for config in one_per_host(&server.config) {
        let per_address = config.get_connect_timeout().copied().unwrap_or(TIMEOUT);
        let limit = per_address.saturating_mul(timeout(per_address, count_addresses(&config)).await.unwrap_or(1));
        match within(limit, config.connect(server.tls.clone())).await {
            Ok((client, connection)) => {
                let database = Database { client, connection: tokio::spawn(connection) };
                return Session::open(database, tables.clone(), data_bytes_max).await;
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

impl Connection for Database {
    type Row = SimpleQueryRow;

    async fn query(&self, text: &str) -> Result<(Vec<SimpleQueryRow>, u64), Failure> {
        let (mut rows, mut affected) = (Vec::new(), 0);
        for message in within(TIMEOUT, self.client.simple_query(text)).await? {
            match message {
                SimpleQueryMessage::Row(row) => rows.push(row),
                SimpleQueryMessage::CommandComplete(count) => affected = count,
                _ => {}
            }
        }
        Ok((rows, affected))
    }

    fn column(row: &SimpleQueryRow, index: usize) -> Option<&str> {
        row.try_get(index).ok()?
    }
}
