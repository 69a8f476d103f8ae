//! Checks each HTTP response against the model, and updates the model from it.

use crate::kit::client::Response;
use crate::sim::cluster::model::{Channel, EndReason, Model, PendingRequest, RequestKind, Timestamp};

impl Model {
    /// Checks a response that a node has queued. Invariant: it belongs to the oldest pending request, which the node has read
    /// completely, and agrees with what is known about the channel.
    pub fn check_response(&mut self, client_index: usize, response: &Response) {
        let status = response.status;
        *self.statuses.entry(status).or_default() += 1;
        // Permitted by docs/spec/limits.md#slow-connections: an incomplete request gets 408.
        if status == 408
            && self.clients[client_index].pending_requests.iter().all(|request| request.received_at.is_none())
        {
            self.clients[client_index].got_request_timeout = true;
            return;
        }
        let Some(request) = self.clients[client_index].pending_requests.pop_front() else {
            return self.record_violation(format!(
                "client {client_index} got a response without a request: {}",
                response.head
            ));
        };
        let Some(received_at) = request.received_at else {
            return self
                .record_violation(format!("client {client_index} got {status} before its request was complete"));
        };
        let result = match request.kind.clone() {
            RequestKind::Join => self.check_join(client_index, &request, response),
            RequestKind::Create(..) => self.check_create(received_at, &request.kind, response),
            RequestKind::Get(channel) => self.check_existence(channel, &request, status).and_then(|()| {
                let is_valid = status != 200 || response.text("id").as_deref() == Some(&self.channels[channel].id[..]);
                is_valid.then_some(()).ok_or("the response describes another channel".to_owned())
            }),
            RequestKind::Delete(channel) => self.check_delete(channel, &request, status),
            RequestKind::Reset => self.check_reset(received_at, status),
            RequestKind::List => self.check_list(received_at, response),
            RequestKind::Status(statuses) => Model::check_status(status, statuses),
            RequestKind::Unchecked => Ok(()),
        };
        let result = result.and_then(|()| self.check_availability(received_at, &request.kind, response));
        self.clients[client_index].response = Some(response.clone());
        if let Err(reason) = result {
            let slot = self.clients[client_index].slot;
            let channel = self.clients[client_index].channel;
            self.record_violation(format!(
                "client {client_index} on node {slot} got {status} for {:?} (channel {channel:?}): {reason}: {}",
                request.kind, response.head
            ));
        }
    }

    /// Invariant: a healthy cluster is available.
    fn check_availability(
        &self,
        received_at: Timestamp,
        kind: &RequestKind,
        response: &Response,
    ) -> Result<(), String> {
        let is_healthy = self.healthy_since.is_some_and(|since| since <= received_at.time);
        if !is_healthy || response.status < 500 || *kind == RequestKind::Unchecked {
            return Ok(());
        }
        let detail = response.text("detail").unwrap_or_default();
        // Permitted by docs/limits.md#configurable-limits: 503 at `max-channels`.
        if detail.contains("WRS_MAX_CHANNELS") {
            Ok(())
        } else {
            Err(format!("the cluster has no fault, but says: {detail}"))
        }
    }

    fn check_status(status: u16, statuses: &[u16]) -> Result<(), String> {
        if statuses.contains(&status) { Ok(()) } else { Err(format!("the status must be one of {statuses:?}")) }
    }

    fn check_existence(&self, channel_index: usize, request: &PendingRequest, status: u16) -> Result<(), String> {
        let channel = &self.channels[channel_index];
        match status {
            200 | 101 if request.channel_was_deleted && !channel.is_uncertain => {
                Err(format!("channel {channel_index} was deleted before the request"))
            }
            404 if self.must_exist(channel_index) => Err(format!("channel {channel_index} must exist")),
            200 | 101 | 404 => Ok(()),
            503 if self.may_refuse(&request.kind, 503) => Ok(()),
            _ => Err("the status is not valid for this request".to_owned()),
        }
    }

    /// Invariant: a list is sorted, has every channel that certainly exists, and has none that was deleted before the request.
    fn check_list(&self, received_at: Timestamp, response: &Response) -> Result<(), String> {
        if response.status != 200 {
            return self.check_refusal(&RequestKind::List, response.status);
        }
        let body = String::from_utf8_lossy(&response.body);
        let ids: Vec<&str> = body.split("{\"id\":\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        if !ids.is_sorted() {
            return Err(format!("the list is out of order: {ids:?}"));
        }
        for (channel_index, channel) in self.channels.iter().enumerate() {
            let is_listed = ids.contains(&&*channel.id);
            if !is_listed && channel.created_at < received_at && self.must_exist(channel_index) {
                return Err(format!("channel {channel_index} is missing from {ids:?}"));
            }
            if is_listed
                && !channel.is_uncertain
                && channel.deleted_at.is_some_and(|deleted_at| deleted_at < received_at)
            {
                return Err(format!("channel {channel_index} was deleted before the request"));
            }
        }
        Ok(())
    }

    /// Invariant: a refusal has a cause.
    fn check_refusal(&self, request_kind: &RequestKind, status: u16) -> Result<(), String> {
        // Permitted by docs/errors.md#status-codes: in a cluster with a fault, the outcome can be unknown.
        match self.may_refuse(request_kind, status) || status == 504 && self.strict.is_none() {
            true => Ok(()),
            false => Err("the request was refused without a cause".to_owned()),
        }
    }

    fn check_create(
        &mut self,
        received_at: Timestamp,
        request_kind: &RequestKind,
        response: &Response,
    ) -> Result<(), String> {
        let &RequestKind::Create(pattern, limit, timeout) = request_kind else { return Ok(()) };
        if response.status == 504 {
            self.timed_out_creations += 1;
        }
        if response.status != 201 {
            return self.check_refusal(request_kind, response.status);
        }
        let id = response.text("id").ok_or("the response has no id")?;
        let token = response.text("token").ok_or("the response has no token")?;
        if response.field("location") != Some(&format!("/channels/{id}")) {
            return Err("the Location header does not match the id".to_owned());
        }
        if self.channels.iter().any(|channel| channel.id == id && channel.deleted_at.is_none() && !channel.is_uncertain)
        {
            return Err(format!("the id {id} already belongs to another channel"));
        }
        let is_pending =
            |request: &&PendingRequest| request.kind == RequestKind::Reset && request.received_at.is_some();
        let pending_deletes =
            self.clients.iter().flat_map(|client| &client.pending_requests).filter(is_pending).count() as u32;
        // A reset that completed while this request was pending may have been applied after the creation.
        let pending_deletes = pending_deletes + u32::from(self.last_reset >= received_at);
        let expired_at = self.strict.as_ref().and(self.expired.contains(&id).then_some(self.now));
        self.channels.push(Channel {
            id,
            token,
            pattern,
            limit,
            timeout,
            created_at: self.now,
            pending_deletes,
            deleted_at: None,
            // A timeout of 0 can end before the 201 is queued.
            expired_at,
            is_uncertain: false,
            clients: Vec::new(),
            last_active_at: received_at.time,
            earliest_expiry: timeout.map_or(u64::MAX, |timeout| received_at.time + self.shortest_span(timeout)),
            messages: Vec::new(),
            peak_clients: 0,
        });
        if expired_at.is_some() {
            self.check_countdown(self.channels.len() - 1);
        }
        Ok(())
    }

    fn check_delete(&mut self, channel_index: usize, request: &PendingRequest, status: u16) -> Result<(), String> {
        let now = self.now;
        let channel = &mut self.channels[channel_index];
        // This request is itself counted in `pending_deletes`.
        let is_only_delete = channel.pending_deletes == 1;
        match status {
            200 if request.channel_was_deleted && !channel.is_uncertain => {
                return Err("the channel was already deleted".to_owned());
            }
            200 => drop(channel.deleted_at.get_or_insert(now)),
            404 if request.channel_existed
                && is_only_delete
                && channel.deleted_at.is_none()
                && channel.expired_at.is_none()
                && !channel.is_uncertain =>
            {
                return Err("the channel must exist, because no other request deleted it".to_owned());
            }
            404 => {}
            503 => {
                channel.pending_deletes -= 1;
                return self.check_refusal(&request.kind, status);
            }
            _ => return self.check_refusal(&request.kind, status),
        }
        Ok(())
    }

    fn check_reset(&mut self, received_at: Timestamp, status: u16) -> Result<(), String> {
        let now = self.now;
        if status != 503 {
            self.last_reset = now;
        }
        for channel in &mut self.channels {
            match status {
                200 if channel.created_at < received_at => drop(channel.deleted_at.get_or_insert(now)),
                // A refused reset removes nothing. Channels created while it was pending have counted it too.
                503 => channel.pending_deletes = channel.pending_deletes.saturating_sub(1),
                _ => {}
            }
        }
        if status == 200 { Ok(()) } else { self.check_refusal(&RequestKind::Reset, status) }
    }

    fn check_join(&mut self, client_index: usize, request: &PendingRequest, response: &Response) -> Result<(), String> {
        let channel_index = self.clients[client_index].channel.ok_or("the client requested no channel")?;
        match response.status {
            101 | 404 | 503 => self.check_existence(channel_index, request, response.status)?,
            429 if self.may_be_at_limit(&self.clients[client_index], channel_index) => {}
            other => return Err(format!("a join must not get {other}")),
        }
        if response.status != 101 {
            self.record_end(client_index, EndReason::ClientLeft);
            return Ok(());
        }
        let id = response.field("WRS-Client-Id").ok_or("the response has no id")?.to_owned();
        if self.clients.iter().any(|client| client.id == id) {
            return Err(format!("the id {id} already belongs to another client"));
        }
        if self.clients[client_index].ended.is_some() {
            return Ok(());
        }
        self.clients[client_index].id = id;
        self.clients[client_index].admitted_at = Some(self.now);
        self.channels[channel_index].clients.push(client_index);
        let now = self.now.time;
        let is_counted = |client_index: &&usize| {
            let client = &self.clients[**client_index];
            // Permitted by docs/spec/cluster.md#when-a-node-fails: the clients of an evicted node count for a limited time, in which
            // a paused one cannot close them.
            client.is_subscribed() && !(now < client.stalled_until && self.is_on_departed_node(client))
        };
        let count = self.channels[channel_index].clients.iter().filter(is_counted).count() as u64;
        let ids: Vec<(usize, String)> = self.channels[channel_index]
            .clients
            .iter()
            .filter(is_counted)
            .map(|n| (*n, self.clients[*n].id.clone()))
            .collect();
        let channel = &mut self.channels[channel_index];
        channel.peak_clients = channel.peak_clients.max(count);
        match channel.limit {
            Some(limit) if count > limit => {
                Err(format!("channel {channel_index} has {count} clients, above its limit of {limit}: {ids:?}"))
            }
            _ => self.check_limits(client_index),
        }
    }

    /// The number of creations with an unknown outcome: those that got 504, and those that got no response.
    pub fn unknown_creations(&self) -> u64 {
        let creates = |request: &&PendingRequest| matches!(request.kind, RequestKind::Create(..));
        self.timed_out_creations
            + self.clients.iter().flat_map(|client| &client.pending_requests).filter(creates).count() as u64
    }
}
