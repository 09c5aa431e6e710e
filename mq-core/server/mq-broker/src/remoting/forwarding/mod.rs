//! Forwards a client's requests to the master, and the master's frames back. Apache's Java client asks for routes
//! every 30 s and no failure makes it ask sooner, so the address of a former master has to go on working.
//!
//! Each client has its own connection to the master, on which frames keep their numbers. So checkbacks come back the
//! same way. Frames keep their signatures too, and the master verifies each.

mod local;
mod upstream;

use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::time::Duration;

use mq_auth::AuthenticationRequest;
use mq_net::{ReadError, WriteQueue};
use mq_protocol::command::Command;
use mq_protocol::header::EndTransaction;
use mq_protocol::ids::Epoch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::debug;

use self::upstream::{UpstreamConnection, UpstreamEvent};
use super::client::AcceptedClientStream;
use super::reply::RequestHead;
use super::request_table;
use super::router::ClientRouter;
use super::session::ServeOutcome;
use crate::error::BrokerError;
use crate::handle::RequestTarget;
use crate::limits::{MAX_HELD_PER_CONNECTION, MAX_UNSENT_BYTES, MAX_WAITING_REQUESTS};
use crate::service::{Operation, Service};

/// Pause between attempts to reach a master.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// A master that owes a response and sends nothing for this long gets another connection. Its slowest requests take 10
/// s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// A connection to a master that ends sooner counts as refused, so the timeout of its requests does not restart.
const MIN_CONNECTION_LIFETIME: Duration = Duration::from_secs(1);

pub(super) struct ForwardingSession<'r> {
    router: &'r ClientRouter,
    client: &'r mut AcceptedClientStream,
    forwarded_in: Option<Epoch>,
    target: RequestTarget,
    upstream: Option<UpstreamConnection>,
    connect_at: Instant,
    /// Requests that wait for a master, each with its arrival.
    waiting: VecDeque<(Instant, Command)>,
    waiting_bytes: usize,
    /// Since when requests have found no master.
    unserved_since: Option<Instant>,
    /// Requests that this replica serves itself.
    local_requests: JoinSet<Option<Command>>,
    output: WriteQueue,
    last_seen: Instant,
    max_idle: Duration,
}

impl<'r> ForwardingSession<'r> {
    pub(super) fn new(
        router: &'r ClientRouter,
        client: &'r mut AcceptedClientStream,
        forwarded_in: Option<Epoch>,
    ) -> Self {
        let now = Instant::now();
        Self {
            router,
            client,
            forwarded_in,
            target: RequestTarget::Unavailable,
            upstream: None,
            connect_at: now,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            unserved_since: None,
            local_requests: JoinSet::new(),
            output: WriteQueue::default(),
            last_seen: now,
            max_idle: router.node.max_idle(),
        }
    }

    /// Forwards requests until the connection ends, or until this replica leads.
    pub(super) async fn run(mut self) -> ServeOutcome {
        match self.serve().await {
            Ok(()) => {
                self.client.pending_requests.extend(self.waiting.into_iter().map(|(_, request)| request));
                ServeOutcome::Paused
            }
            Err(error) => {
                debug!(client = %self.client.address, "closed: {error}");
                ServeOutcome::Closed
            }
        }
    }

    async fn serve(&mut self) -> Result<(), ReadError> {
        if let Some(deadline) = self.client.authentication.deadline() {
            // The users are unknown while the store is closed.
            let _ = timeout_at(deadline, self.router.node.opened()).await;
        }
        let mut role = self.router.node.watch_role();
        self.target = self.router.node.target_after(self.forwarded_in);
        while let Some(request) = self.client.pending_requests.pop_front() {
            self.take(request);
        }
        loop {
            let now = Instant::now();
            self.follow_target(now);
            self.forward(now);
            self.client.stream.writer.write_ready(&mut self.output)?;
            if self.client.authentication.is_overdue(now) {
                return Err(io::Error::other("the peer has not authenticated").into());
            }
            if self.target == RequestTarget::Local
                && self.upstream.is_none()
                && self.local_requests.is_empty()
                && self.output.is_empty()
            {
                return Ok(());
            }
            if now >= self.last_seen + self.max_idle {
                return Err(io::Error::other("the peer was silent for too long").into());
            }
            let (may_read, has_room, due) = (self.may_read(), self.output.bytes() < MAX_UNSENT_BYTES, self.due(now));
            let from_master = async {
                match &mut self.upstream {
                    Some(upstream) => upstream.exchange(has_room).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                request = self.client.stream.reader.next(), if may_read => self.take_all(request?)?,
                ready = self.client.stream.writer.writable(), if !self.output.is_empty() => ready?,
                event = from_master => self.on_upstream_event(event),
                Some(response) = self.local_requests.join_next() => {
                    response.into_iter().flatten().for_each(|response| self.output.push(&response));
                }
                () = role.changed() => self.target = self.router.node.target_after(self.forwarded_in),
                () = sleep_until(due) => {}
            }
        }
    }

    fn may_read(&self) -> bool {
        let (open, unsent) = self.upstream.as_ref().map_or((0, 0), |upstream| (upstream.open(), upstream.unsent()));
        self.target != RequestTarget::Local
            && !self.client.authentication.has_failed_too_often()
            && self.waiting.len() + self.local_requests.len() + open < MAX_WAITING_REQUESTS + MAX_HELD_PER_CONNECTION
            && self.waiting_bytes + unsent + self.output.bytes() < MAX_UNSENT_BYTES
    }

    /// Returns when there is something to do although nothing arrives.
    fn due(&self, now: Instant) -> Instant {
        let is_stale = self.upstream.as_ref().is_some_and(|upstream| upstream.target != self.target);
        let needs_retry = is_stale || !self.waiting.is_empty() || self.connect_at > now;
        let awaits_response = self.upstream.as_ref().is_some_and(|upstream| upstream.open() > 0);
        let due = match () {
            () if needs_retry => now + RETRY_INTERVAL,
            () if awaits_response => now + RESPONSE_TIMEOUT / 5,
            () => self.last_seen + self.max_idle,
        };
        self.client.authentication.deadline().map_or(due, |deadline| deadline.min(due))
    }

    /// Takes a frame and those that arrived with it.
    fn take_all(&mut self, first: Command) -> Result<(), ReadError> {
        self.last_seen = Instant::now();
        self.take(first);
        while self.may_read()
            && let Some(next) = self.client.stream.reader.take()?
        {
            self.take(next);
        }
        Ok(())
    }

    fn take(&mut self, frame: Command) {
        if frame.is_response() {
            return self.upstream.iter_mut().for_each(|upstream| upstream.send(&frame, self.last_seen));
        }
        if let Err(error) = self.authenticate_once(&frame) {
            if !frame.is_oneway() {
                self.output.push(&RequestHead::new(&frame).error(&error));
            }
            return;
        }
        // The master rejects a code without a row, unless it is of a later release.
        if request_table::operation(frame.code).is_some_and(|operation| !operation.is_forwarded()) {
            return self.respond_locally(frame);
        }
        self.client.cached_heartbeat.note(&frame);
        if relies_on_this_address(&frame) {
            *self.router.last_used.lock() = Some(self.last_seen);
        }
        self.waiting_bytes += frame.body.len();
        self.waiting.push_back((self.last_seen, frame));
    }

    /// Verifies requests until the client has authenticated, so that a stranger gets no connection to the master.
    fn authenticate_once(&mut self, request: &Command) -> Result<(), BrokerError> {
        if self.client.authentication.deadline().is_none() {
            return Ok(());
        }
        let service = Service::new(self.router.node.broker().ok_or_else(BrokerError::store_closed)?);
        let outcome = service.authenticate(&self.client.new_connection(), || AuthenticationRequest::remoting(request));
        self.client.authentication.record(outcome.is_ok(), &mut self.client.stream.reader);
        outcome
    }

    fn respond_locally(&mut self, request: Command) {
        let (node, files) = (self.router.node.clone(), self.router.files.clone());
        self.local_requests.spawn(local::respond(
            node,
            files,
            self.client.new_connection(),
            request,
            self.router.master_timeout,
        ));
    }

    /// Leaves a former master once it has responded or is overdue, and connects to the present one.
    fn follow_target(&mut self, now: Instant) {
        if let Some(upstream) = self.upstream.as_ref().filter(|upstream| upstream.target != self.target)
            && upstream.oldest_non_retryable().is_none_or(|since| now >= since + self.router.master_timeout)
        {
            self.leave_upstream(now);
        }
        if let Some(upstream) = self.upstream.as_ref().filter(|upstream| now >= upstream.last_seen + RESPONSE_TIMEOUT)
            && upstream.oldest_non_retryable().is_some_and(|since| now >= since + RESPONSE_TIMEOUT)
        {
            self.leave_upstream(now);
        }
        let is_needed = !self.waiting.is_empty() || !self.client.cached_heartbeat.requests().is_empty();
        if self.upstream.is_none() && is_needed && now >= self.connect_at {
            let connector = self.router.node.config().security.connector();
            self.upstream = UpstreamConnection::connect(&self.target, self.client, connector);
        }
    }

    /// Sends the waiting requests to the master. Without one, it ends the wait of those that are overdue.
    fn forward(&mut self, now: Instant) {
        if let Some(upstream) = self.upstream.as_mut().filter(|it| it.target == self.target && it.is_connected()) {
            self.waiting.drain(..).for_each(|(since, request)| upstream.send(&request, since));
            (self.waiting_bytes, self.unserved_since) = (0, None);
            return;
        }
        if self.waiting.is_empty() || self.target == RequestTarget::Local {
            return;
        }
        let master_timeout = self.router.master_timeout;
        let is_outage = now >= *self.unserved_since.get_or_insert(now) + master_timeout;
        for (since, request) in std::mem::take(&mut self.waiting) {
            let is_pull = local::is_pull(request.code);
            if !(is_pull && is_outage) && now < since + master_timeout {
                self.waiting.push_back((since, request));
                continue;
            }
            self.waiting_bytes -= request.body.len();
            if is_pull {
                self.respond_locally(request);
            } else if !request.is_oneway() {
                self.output.push(&RequestHead::new(&request).error(&BrokerError::no_master(master_timeout)));
            }
        }
    }

    fn on_upstream_event(&mut self, event: UpstreamEvent) {
        match event {
            UpstreamEvent::Nothing => {}
            UpstreamEvent::Frames(frames) => frames.iter().for_each(|frame| self.output.push(frame)),
            UpstreamEvent::End => {
                let now = Instant::now();
                self.leave_upstream(now);
                self.connect_at = now + RETRY_INTERVAL;
            }
        }
    }

    /// Ends the connection to a master. Open reads wait for the next master. Other requests may have taken effect, and
    /// their client decides whether to repeat them.
    fn leave_upstream(&mut self, now: Instant) {
        let Some(upstream) = self.upstream.take() else { return };
        let was_refused = now < upstream.began + MIN_CONNECTION_LIFETIME;
        for (since, request) in upstream.into_open() {
            if upstream::is_retryable(request.code) {
                self.waiting_bytes += request.body.len();
                self.waiting.push_back((if was_refused { since } else { now }, request));
            } else {
                self.output.push(&RequestHead::new(&request).error(&BrokerError::master_changed()));
            }
        }
    }
}

/// Clients send heartbeats to every replica, and respond to a check where it came from. The master repeats the check on
/// another connection if such a response is lost. So neither shows that a client takes this replica for the master.
fn relies_on_this_address(request: &Command) -> bool {
    match request_table::operation(request.code) {
        Some(Operation::Heartbeat | Operation::Unregister) => false,
        Some(Operation::EndTransaction) => {
            !request.header::<EndTransaction>().is_ok_and(|end| end.from_transaction_check == Some(true))
        }
        _ => true,
    }
}
