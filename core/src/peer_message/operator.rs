//! Operator requests that other shards perform, and their responses. They are rare, so on links they are encoded as JSON.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::field::{Field, Sink};
use crate::codec::compact::Reader;

/// Each message names the request by a number that is unique on the requesting shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum OperatorMessage {
    Request(u64, Operation),
    /// The shard is still scanning, and does not count as silent.
    Progress(u64),
    Rows(u64, Part),
    Done(u64),
    Failed(u64, Failure),
}

/// What a shard is asked to do. A client is identified by the number that its id shows in hexadecimal.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Operation {
    Connections {
        filter: RowFilter,
        order: ConnectionOrder,
        limit: usize,
    },
    Refusals {
        filter: RowFilter,
        reason: Option<String>,
        limit: usize,
    },
    LogLevel {
        new: Option<String>,
    },
    Erase {
        id: u64,
    },
    Disconnect {
        client: u128,
        allows_reconnect: bool,
    },
    Refresh {
        client: u128,
        token: String,
    },
    /// `state` is JSON text.
    SetState {
        client: u128,
        token: String,
        channel: String,
        state: Option<String>,
    },
}

impl Operation {
    /// Whether it is authorized by a user's JWT, and not by the API token.
    pub(crate) fn is_by_user(&self) -> bool {
        matches!(self, Operation::Refresh { .. } | Operation::SetState { .. })
    }
}

/// Shows no field, because one is a token.
impl std::fmt::Debug for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Operation(..)")
    }
}

/// The conditions that a row of a list must meet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RowFilter {
    pub(crate) user: Option<String>,
    pub(crate) channel: Option<String>,
    pub(crate) address: Option<IpAddr>,
    /// A part of the user's name, in lower case.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) search: Option<String>,
}

impl RowFilter {
    pub(crate) fn matches_user(&self, user: Option<&str>) -> bool {
        self.user.as_deref().is_none_or(|wanted| Some(wanted) == user)
            && self.search.as_deref().is_none_or(|part| user.is_some_and(|user| user.to_lowercase().contains(part)))
    }
}

/// The order of `GET /connections`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum ConnectionOrder {
    /// By client id, starting after this client.
    Id { after: Option<u128> },
    /// The largest backlog first.
    Unsent,
}

/// Where a row sorts. It is unique in the cluster.
pub(crate) type Rank = (u64, u128);

/// The rows that one shard contributes to a list.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) rows: Vec<(Rank, Box<RawValue>)>,
    /// The lowest rank that was left out.
    pub(crate) cutoff: Option<Rank>,
}

/// An error response on its way to the shard of the request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) status: u16,
    pub(crate) code: Option<String>,
    pub(crate) detail: String,
}

/// Adapts a [`Sink`] to the JSON serializer.
struct Writer<'a, S>(&'a mut S);

impl<S: Sink> std::io::Write for Writer<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.bytes(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Field for Box<OperatorMessage> {
    fn write(&self, out: &mut impl Sink) {
        let result = serde_json::to_writer(Writer(out), self);
        debug_assert!(result.is_ok(), "{result:?}");
    }

    fn read(reader: &mut Reader) -> Option<Self> {
        serde_json::from_slice(&reader.rest()).ok()
    }
}
