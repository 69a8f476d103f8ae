//! Checks each HTTP response against the model, and updates the model from it.

use crate::cluster_sim::model::{Asked, At, Channel, Model, Want, Why};
use crate::kit::client::Response;

impl Model {
    /// Checks a response that a node has queued. Invariant: it belongs to the oldest pending request, which the node has read
    /// completely, and agrees with what is known about the channel.
    pub fn answered(&mut self, number: usize, response: &Response) {
        let status = response.status;
        *self.statuses.entry(status).or_default() += 1;
        if status == 408 && self.clients[number].asked.iter().all(|asked| asked.since.is_none()) {
            self.clients[number].late = true;
            return;
        }
        let Some(asked) = self.clients[number].asked.pop_front() else {
            return self.break_off(format!("client {number} got a response without a request: {}", response.head));
        };
        let Some(since) = asked.since else {
            return self.break_off(format!("client {number} got {status} before its request was complete"));
        };
        let told = match asked.want.clone() {
            Want::Join => self.joined(number, &asked, response),
            Want::Create(..) => self.created(since, &asked.want, response),
            Want::Get(channel) => self.existence(channel, &asked, status).and_then(|()| {
                let right = status != 200 || response.text("id").as_deref() == Some(&self.channels[channel].id[..]);
                right.then_some(()).ok_or("the response describes another channel".to_owned())
            }),
            Want::Delete(channel) => self.deleted(channel, &asked, status),
            Want::Reset => self.reset(since, status),
            Want::List => self.listed(since, response),
            Want::Status(statuses) => Model::is_one_of(status, statuses),
            Want::Anything => Ok(()),
        };
        self.clients[number].answer = Some(response.clone());
        if let Err(why) = told {
            let slot = self.clients[number].slot;
            let channel = self.clients[number].channel;
            self.break_off(format!(
                "client {number} on node {slot} got {status} for {:?} (channel {channel:?}): {why}: {}",
                asked.want, response.head
            ));
        }
    }

    fn is_one_of(status: u16, statuses: &[u16]) -> Result<(), String> {
        if statuses.contains(&status) { Ok(()) } else { Err(format!("the status must be one of {statuses:?}")) }
    }

    fn existence(&self, at: usize, asked: &Asked, status: u16) -> Result<(), String> {
        let channel = &self.channels[at];
        match status {
            200 | 101 if asked.gone && !channel.vague => Err(format!("channel {at} was deleted before the request")),
            404 if asked.sure && self.is_sure(at) => Err(format!("channel {at} must exist")),
            200 | 101 | 404 => Ok(()),
            503 if self.may_refuse(&asked.want, 503) => Ok(()),
            _ => Err("the status is not valid for this request".to_owned()),
        }
    }

    /// Invariant: a list is sorted, has every channel that certainly exists, and has none that was deleted before the request.
    fn listed(&self, since: At, response: &Response) -> Result<(), String> {
        if response.status != 200 {
            return self.is_no_answer(&Want::List, response.status);
        }
        let body = String::from_utf8_lossy(&response.body);
        let ids: Vec<&str> = body.split("{\"id\":\"").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        if !ids.is_sorted() {
            return Err(format!("the list is out of order: {ids:?}"));
        }
        for (at, channel) in self.channels.iter().enumerate() {
            let there = ids.contains(&&*channel.id);
            if !there && channel.made < since && self.is_sure(at) {
                return Err(format!("channel {at} is missing from {ids:?}"));
            }
            if there && !channel.vague && channel.gone.is_some_and(|gone| gone < since) {
                return Err(format!("channel {at} was deleted before the request"));
            }
        }
        Ok(())
    }

    /// Invariant: a refusal has a cause. In a cluster, a request may also time out with 504 (`docs/errors.md`).
    fn is_no_answer(&self, want: &Want, status: u16) -> Result<(), String> {
        match self.may_refuse(want, status) || status == 504 && self.exact.is_none() {
            true => Ok(()),
            false => Err("the request was refused without a cause".to_owned()),
        }
    }

    fn created(&mut self, since: At, want: &Want, response: &Response) -> Result<(), String> {
        let &Want::Create(pattern, limit, timeout) = want else { return Ok(()) };
        if response.status == 504 {
            self.unknown += 1;
        }
        if response.status != 201 {
            return self.is_no_answer(want, response.status);
        }
        let id = response.text("id").ok_or("the response has no id")?;
        let token = response.text("token").ok_or("the response has no token")?;
        if response.field("location") != Some(&format!("/channels/{id}")) {
            return Err("the Location header does not match the id".to_owned());
        }
        if self.channels.iter().any(|channel| channel.id == id && channel.gone.is_none() && !channel.vague) {
            return Err(format!("the id {id} already belongs to another channel"));
        }
        let under_way = |asked: &&Asked| asked.want == Want::Reset && asked.since.is_some();
        let removers = self.clients.iter().flat_map(|client| &client.asked).filter(under_way).count() as u32;
        // A reset that completed while this request was pending may have been applied after the creation.
        let removers = removers + u32::from(self.last_reset >= since);
        let timed_out = self.exact.as_ref().and(self.expired.contains(&id).then_some(self.at));
        self.channels.push(Channel {
            id,
            token,
            pattern,
            limit,
            timeout,
            made: self.at,
            removers,
            gone: None,
            // A timeout of 0 can end before the 201 is queued.
            timed_out,
            vague: false,
            clients: Vec::new(),
            active: since.time,
            lives_until: timeout.map_or(u64::MAX, |timeout| since.time + timeout * 1_000_000),
            messages: Vec::new(),
            most: 0,
        });
        if timed_out.is_some() {
            self.check_countdown(self.channels.len() - 1);
        }
        Ok(())
    }

    fn deleted(&mut self, at: usize, asked: &Asked, status: u16) -> Result<(), String> {
        let now = self.at;
        let channel = &mut self.channels[at];
        // This request is itself counted in `pending_deletes`.
        let only = channel.removers == 1;
        match status {
            200 if asked.gone && !channel.vague => return Err("the channel was already deleted".to_owned()),
            200 => drop(channel.gone.get_or_insert(now)),
            404 if asked.sure && only && channel.gone.is_none() && channel.timed_out.is_none() && !channel.vague => {
                return Err("the channel must exist, because no other request deleted it".to_owned());
            }
            404 => {}
            503 => {
                channel.removers -= 1;
                return self.is_no_answer(&asked.want, status);
            }
            _ => return self.is_no_answer(&asked.want, status),
        }
        Ok(())
    }

    fn reset(&mut self, since: At, status: u16) -> Result<(), String> {
        let now = self.at;
        if status != 503 {
            self.last_reset = now;
        }
        for channel in &mut self.channels {
            match status {
                200 if channel.made < since => drop(channel.gone.get_or_insert(now)),
                // A refused reset removes nothing. Channels created while it was pending have counted it too.
                503 => channel.removers = channel.removers.saturating_sub(1),
                _ => {}
            }
        }
        if status == 200 { Ok(()) } else { self.is_no_answer(&Want::Reset, status) }
    }

    fn joined(&mut self, number: usize, asked: &Asked, response: &Response) -> Result<(), String> {
        let at = self.clients[number].channel.ok_or("the client requested no channel")?;
        match response.status {
            101 | 404 | 503 => self.existence(at, asked, response.status)?,
            429 if self.channels[at].limit.is_some() || self.may_refuse(&asked.want, 429) => {}
            other => return Err(format!("a join must not get {other}")),
        }
        if response.status != 101 {
            self.end(number, Why::Left);
            return Ok(());
        }
        let id = response.field("WRS-Client-Id").ok_or("the response has no id")?.to_owned();
        if self.clients.iter().any(|client| client.id == id) {
            return Err(format!("the id {id} already belongs to another client"));
        }
        if self.clients[number].ended.is_some() {
            return Ok(());
        }
        self.clients[number].id = id;
        self.clients[number].seated = Some(self.at);
        self.channels[at].clients.push(number);
        let now = self.at.time;
        let who = |number: &&usize| self.clients[**number].is_there() && self.clients[**number].frozen_until <= now;
        let there = self.channels[at].clients.iter().filter(who).count() as u64;
        let ids: Vec<(usize, String)> =
            self.channels[at].clients.iter().filter(who).map(|n| (*n, self.clients[*n].id.clone())).collect();
        let channel = &mut self.channels[at];
        channel.most = channel.most.max(there);
        match channel.limit {
            Some(limit) if there > limit => {
                Err(format!("channel {at} has {there} clients, above its limit of {limit}: {ids:?}"))
            }
            _ => self.check_limits(number),
        }
    }

    /// The number of creations with an unknown outcome: those that got 504, and those that got no response.
    pub fn unknown_creations(&self) -> u64 {
        let creates = |asked: &&Asked| matches!(asked.want, Want::Create(..));
        self.unknown + self.clients.iter().flat_map(|client| &client.asked).filter(creates).count() as u64
    }
}
