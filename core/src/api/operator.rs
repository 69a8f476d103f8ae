//! The routes for connections, recent refusals, the log level and erasures.

use std::net::IpAddr;

use super::options::{Opt, body_text, opt, tables};
use super::problem::Problem;
use crate::base::id::ClientId;
use crate::base::text::is_same_name;
use crate::codec::http::Query;
pub(crate) use crate::peer_message::operator::{ConnectionOrder, RowFilter};
use crate::telemetry::event::Level;

const LIMIT_DEFAULT: usize = 100;
/// The longest value of a filter, in bytes.
const FILTER_BYTES_MAX: usize = 1_024;

/// A request to one of the operator's routes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OperatorCall {
    /// `GET /connections`.
    Connections,
    /// `DELETE /connections/{client}`.
    Disconnect(ClientId),
    /// `PUT /connections/{client}/token`, which takes a JWT instead of the API token.
    Refresh(ClientId),
    /// `PUT /connections/{client}/state`, which also takes a JWT.
    SetState(ClientId),
    /// `GET /refusals`.
    Refusals,
    /// `GET /log-level`.
    LogLevel,
    /// `PUT /log-level`.
    SetLogLevel,
    /// `POST /erasures`, or with an id `POST /erasures/{id}`.
    Erase(Option<u64>),
}

/// The parameters that both lists have.
#[derive(Debug)]
pub(crate) struct ListParameters {
    pub(crate) filter: RowFilter,
    pub(crate) node: Option<u64>,
    pub(crate) limit: usize,
}

/// Reads a parameter that is compared exactly.
pub(crate) fn filter_text(query: Query<'_>, option: &'static Opt) -> Result<Option<String>, Problem> {
    match option.in_query(query).text()? {
        Some(text) if text.len() > FILTER_BYTES_MAX => Err(Problem::bad_request(format!(
            "The parameter \"{}\" is longer than {FILTER_BYTES_MAX} bytes.",
            option.name
        ))),
        text => Ok(text.map(String::from)),
    }
}

/// Reads the parameter `limit`.
pub(crate) fn row_limit(query: Query<'_>) -> Result<usize, Problem> {
    match opt::ROW_LIMIT.in_query(query).number()? {
        None => Ok(LIMIT_DEFAULT),
        Some(0) => Err(Problem::bad_request("The parameter \"limit\" must be at least 1.")),
        Some(limit) => Ok(limit as usize),
    }
}

impl ListParameters {
    pub(crate) fn read(query: Query<'_>) -> Result<Self, Problem> {
        let address = opt::ADDRESS.in_query(query).parse("an IP address", |text| text.parse::<IpAddr>().ok())?;
        super::meta::check_user_parameter(query)?;
        let filter = RowFilter {
            user: filter_text(query, &opt::USER)?,
            channel: filter_text(query, &opt::CHANNEL)?.map(|channel| channel.replace(' ', "+")),
            address: address.map(|address| address.to_canonical()),
            search: filter_text(query, &opt::SEARCH)?.map(|text| text.to_lowercase()),
        };
        let node = opt::NODE
            .in_query(query)
            .parse("a node id from GET /cluster", |text| u64::from_str_radix(text, 16).ok())?;
        Ok(ListParameters { filter, node, limit: row_limit(query)? })
    }
}

impl ConnectionOrder {
    pub(crate) fn read(query: Query<'_>) -> Result<Self, Problem> {
        let after = opt::AFTER.in_query(query).parse("a client id", ClientId::parse)?.map(client_number);
        match (opt::SORT.in_query(query).choice(["client", "unsent"])?, after) {
            (Some("unsent"), None) => Ok(ConnectionOrder::Unsent),
            (Some("unsent"), Some(_)) => {
                Err(Problem::bad_request("The parameter \"after\" cannot be combined with sort=unsent."))
            }
            _ => Ok(ConnectionOrder::Id { after }),
        }
    }
}

/// The number that a client id shows in hexadecimal.
pub(crate) fn client_number(client: ClientId) -> u128 {
    (u128::from(client.session.0) << 64) | (u128::from(client.shard.0) << 48) | u128::from(client.serial)
}

/// Whether the client of `DELETE /connections/{client}` may reconnect.
pub(crate) fn allows_reconnect(query: Query<'_>) -> Result<bool, Problem> {
    Ok(opt::RECONNECT.in_query(query).switch()?.unwrap_or(true))
}

pub(crate) fn parse_level(text: &str) -> Option<Level> {
    [Level::Debug, Level::Info, Level::Warn].into_iter().find(|level| is_same_name(level.as_str(), text))
}

/// Reads the body of `PUT /log-level`.
pub(crate) fn read_level(body: &[u8]) -> Result<Level, Problem> {
    let body = body_text(body)?;
    let level = tables::LOG_LEVEL.read_body(&body, true)?.get(&opt::LEVEL).text()?;
    let invalid = || Problem::bad_request("The field \"level\" must be \"debug\", \"info\" or \"warn\".");
    level.as_deref().and_then(parse_level).ok_or_else(invalid)
}
