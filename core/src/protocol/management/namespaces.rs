//! `GET /namespaces`: the namespaces that this node has loaded.

use serde::Serialize;

use super::{Management, Pending};
use crate::api::Response;
use crate::api::inspection::wants_differing;
use crate::api::operator::row_limit;
use crate::api::options::opt;
use crate::api::problem::Problem;
use crate::base::boxed_map::BoxedMap;
use crate::codec::http::Query;
use crate::protocol::io::Io;
use crate::protocol::tasks::Task;
use crate::transport::http1::StreamId;
use crate::users::NamespaceSummary;
use crate::users::namespaces::Namespace;
use crate::users::scan::{Differing, NamespaceScan, SCAN_STEP};

/// The work of one step, in the copied bytes that tasks are measured in.
const STEP_WORK: usize = SCAN_STEP << 11;

#[derive(Debug, Serialize)]
struct NamespaceList<'a> {
    message: &'static str,
    data: Vec<NamespaceSummary<'a>>,
    /// The value of `after` for the next page.
    next: Option<&'a str>,
}

/// The rows that a request asks for.
#[derive(Debug)]
struct Page {
    after: String,
    limit: usize,
}

impl Page {
    /// The namespaces from the start of the page on.
    fn namespaces<'a>(&self, io: &'a Io) -> impl Iterator<Item = (&'a str, &'a Namespace)> {
        io.broker.namespaces().iter().skip_while(|(name, _)| *name <= self.after.as_str())
    }

    fn response(&self, io: &Io, mut found: Option<BoxedMap<String, Differing>>) -> Response {
        let mut rows = self.namespaces(io).map(|(name, namespace)| {
            let differing = found.as_mut().map(|found| found.remove(name).unwrap_or_default());
            NamespaceSummary::new(name, namespace, io.broker.catalogue(), differing)
        });
        let data: Vec<_> = rows.by_ref().take(self.limit).collect();
        let next = rows.next().and(data.last()).map(NamespaceSummary::name);
        Response::document(&NamespaceList { message: "Success: the namespaces.", data, next })
    }
}

/// A request with `differing=true`, while the channels are compared.
#[derive(Debug)]
pub(super) struct SurveyedPage {
    page: Page,
    scan: NamespaceScan,
}

impl Management {
    /// The caller has checked the API token. Returns `None` if the response follows later.
    pub(in crate::protocol) fn list_namespaces(
        &mut self,
        io: &mut Io,
        stream: StreamId,
        query: Query<'_>,
    ) -> Result<Option<Response>, Problem> {
        // A name has no spaces, so a space is a `+` that was not encoded.
        let page = Page {
            limit: row_limit(query)?,
            after: opt::AFTER.in_query(query).text()?.unwrap_or_default().replace(' ', "+"),
        };
        if !wants_differing(query)? {
            return Ok(Some(page.response(io, None)));
        }
        let scan = NamespaceScan::new(page.namespaces(io).take(page.limit).map(|(name, _)| name));
        io.spawn(Task::Adapter(self.wait(stream, Pending::Namespaces(SurveyedPage { page, scan }))));
        Ok(None)
    }

    /// Runs one step of a scan. Returns the work done.
    pub(super) fn continue_scan(&mut self, io: &mut Io, stream: StreamId, mut request: SurveyedPage) -> usize {
        match request.scan.step(io.broker.namespaces(), io.broker.catalogue(), io.cx.config) {
            None => io.spawn(Task::Adapter(self.wait(stream, Pending::Namespaces(request)))),
            found => {
                let response = request.page.response(io, found);
                io.respond(stream, Ok(response));
            }
        }
        STEP_WORK
    }
}
