//! `GET /namespaces`: the namespaces that this node has loaded.

use serde::Serialize;

use super::Management;
use crate::api::Answer;
use crate::api::operator::row_limit;
use crate::api::problem::Problem;
use crate::codec::http::Query;
use crate::protocol::io::Io;
use crate::users::NamespaceSummary;

#[derive(Debug, Serialize)]
struct NamespaceList<'a> {
    message: &'static str,
    data: Vec<NamespaceSummary<'a>>,
    /// The value of `after` for the next page.
    next: Option<&'a str>,
}

impl Management {
    /// The caller has checked the API token.
    pub(in crate::protocol) fn list_namespaces(io: &Io, query: Query<'_>) -> Result<Answer, Problem> {
        // A name has no spaces, so a space is a `+` that was not encoded.
        let (limit, after) = (row_limit(query)?, query.first("after").unwrap_or_default().replace(' ', "+"));
        let namespaces = io.broker.namespaces().iter().skip_while(|(name, _)| *name <= after.as_str());
        let mut rows = namespaces.map(|(name, it)| NamespaceSummary::new(name, it, io.broker.catalogue()));
        let data: Vec<_> = rows.by_ref().take(limit).collect();
        let next = rows.next().and(data.last()).map(NamespaceSummary::name);
        Ok(Answer::document(&NamespaceList { message: "Success: the namespaces.", data, next }))
    }
}
