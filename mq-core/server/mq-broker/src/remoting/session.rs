//! The session of one connection: it reads frames, passes them to the handlers, and writes the responses.
//!
//! All of it runs on the connection's own task, without a lock or a change of threads per message. It continues to read
//! while responses wait for the disk. At a limit it stops, which slows the peer down through TCP.

mod input;
mod requests;
mod tasks;
mod unsent_responses;

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use mq_net::{FrameWriter, ReadError};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::authentication::ClientAuthentication;
use super::client::{AcceptedClientStream, CachedHeartbeat};
use super::handlers::consume;
use super::pushes;
use super::reply::{HandlerResult, RequestHead};
use crate::broker::Broker;
use crate::limits;
use crate::peers::connection::{Connection, ConnectionEvent, ReadyPoll};
use crate::service::{AppendBatch, Service, VerdictBatch};
use input::SessionRequestReader;
use tasks::SessionBackgroundTasks;
use unsent_responses::UnsentResponses;

pub(super) struct Session<'c> {
    service: Service,
    connection: Connection,
    authentication: &'c mut ClientAuthentication,
    shutdown: CancellationToken,
    input: SessionRequestReader<'c>,
    writer: &'c FrameWriter,
    /// `None` unless the broker is in a replica group.
    handover: Option<HandoverState<'c>>,
    appends: AppendBatch<RequestHead>,
    verdicts: VerdictBatch<RequestHead>,
    responses: UnsentResponses,
    tasks: SessionBackgroundTasks,
    /// Held pulls and pops to be retried once there is room for their responses.
    ready_polls: VecDeque<ReadyPoll>,
    /// True if the peer was silent for too long while it waited for a response.
    awaits_response: bool,
    /// When this turn began. Frames may have waited for room before.
    turn: Instant,
}

/// What the next master has to get if this one steps down.
struct HandoverState<'c> {
    cached_heartbeat: &'c mut CachedHeartbeat,
    /// The pulls and pops that are held, or that a background task may still hold, by their number.
    held: HashMap<i32, Command>,
}

/// A request that has no response yet.
#[derive(Clone, Copy, Debug)]
struct InFlightRequest {
    head: RequestHead,
    body_bytes: usize,
    /// When it arrived.
    since: Instant,
    stage: RequestStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestStage {
    /// It was read in this turn.
    New,
    /// It has run in a background task.
    Background,
    /// It was held as a long poll.
    Resumed,
    /// It has been counted in the metrics, and only its response has waited.
    Counted,
}

/// How the service of a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServeOutcome {
    Closed,
    /// Every request has its response or is requeued, so that another session, local or forwarding, can continue.
    Paused,
}

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
enum SessionEndReason {
    #[error("closed by the broker")]
    Closed,
    #[error("the peer was silent for {:?}", .0)]
    Idle(Duration),
    #[error("the peer has not authenticated")]
    Unauthenticated,
    #[error("stopping")]
    Stopping,
    #[error("stopping, although responses are not sent")]
    Undrained,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl<'c> Session<'c> {
    pub(super) fn new(broker: Arc<Broker>, client: &'c mut AcceptedClientStream, shutdown: CancellationToken) -> Self {
        let now = Instant::now();
        let max_idle = broker.settings.live().max_idle;
        let connection = client.new_connection();
        let AcceptedClientStream { stream, authentication, pending_requests, cached_heartbeat, .. } = client;
        let service = Service::new(broker.clone());
        debug!(%connection, "connected");
        Self {
            responses: UnsentResponses::new(
                &service,
                broker.metrics.instruments.clone(),
                broker.settings.config.metrics_enabled,
            ),
            handover: broker
                .replication
                .role
                .replica()
                .map(|_| HandoverState { cached_heartbeat, held: HashMap::new() }),
            service,
            connection,
            authentication,
            shutdown,
            input: SessionRequestReader::new(&mut stream.reader, pending_requests, now, max_idle),
            writer: &stream.writer,
            appends: AppendBatch::default(),
            verdicts: VerdictBatch::default(),
            tasks: SessionBackgroundTasks::default(),
            ready_polls: VecDeque::new(),
            awaits_response: false,
            turn: now,
        }
    }

    pub(super) async fn run(mut self) -> ServeOutcome {
        let end = self.run_loop().await;
        match end {
            SessionEndReason::Read(ReadError::Frame(_)) => info!(connection = %self.connection, "closed: {end}"),
            _ => debug!(connection = %self.connection, "closed: {end}"),
        }
        if let Some(HandoverState { held, .. }) = self.handover.take() {
            self.input.requeue(held.into_values());
        }
        if matches!(end, SessionEndReason::Stopping) { ServeOutcome::Paused } else { ServeOutcome::Closed }
    }

    async fn run_loop(&mut self) -> SessionEndReason {
        let stop = self.shutdown.clone();
        let timer = sleep_until(self.input.due());
        tokio::pin!(timer);
        let mut stopping = false;
        if stop.is_cancelled() {
            return SessionEndReason::Stopping;
        }
        loop {
            if let Err(end) = self.write_responses() {
                return end;
            }
            if stopping && self.is_settled() {
                return SessionEndReason::Stopping;
            }
            if !self.ready_polls.is_empty() && self.may_resume_polls() {
                continue;
            }
            // Limit the turns, because a peer that never stops sending would block its thread for all others.
            for _ in 0..limits::TURN_BUDGET {
                consume_budget().await;
            }
            let due = self.due();
            if !stopping && timer.deadline() > due {
                timer.as_mut().reset(due);
            }
            if self.input.has_pending_frames() && !stopping && self.may_read() {
                if let Err(end) = self.handle_frames(Instant::now()) {
                    return self.flush_and_end(end);
                }
                continue;
            }
            let outcome = tokio::select! {
                ready = self.input.readable(), if !stopping && self.may_read() => {
                    ready.map_err(SessionEndReason::from).and_then(|()| self.read())
                }
                ready = self.writer.writable(), if self.responses.wait_for_peer() => {
                    ready.map_err(SessionEndReason::from)
                }
                () = self.responses.commits.changed(), if self.responses.wait_for_disk() => Ok(()),
                Some((request, reply)) = self.tasks.next_finished(), if !self.tasks.is_empty() => {
                    self.take_finished(request, reply);
                    Ok(())
                }
                () = self.connection.changed() => {
                    self.take_posted();
                    Ok(())
                }
                () = stop.cancelled(), if !stopping => {
                    stopping = true;
                    timer.as_mut().reset(Instant::now() + limits::DRAIN_TIMEOUT);
                    Ok(())
                }
                () = &mut timer => {
                    let over = if stopping { Err(SessionEndReason::Undrained) } else { self.is_overdue() };
                    timer.as_mut().reset(self.due());
                    over
                }
            };
            if let Err(end) = outcome {
                return self.flush_and_end(end);
            }
        }
    }

    /// Writes the responses that are ready.
    fn write_responses(&mut self) -> Result<(), SessionEndReason> {
        self.responses.release();
        while self.may_resume_polls()
            && let Some(ready_poll) = self.ready_polls.pop_front()
        {
            self.resume_poll(ready_poll);
        }
        self.responses.update_instruments();
        let unsent = self.responses.unsent();
        self.responses.write_to(self.writer)?;
        if (1..unsent).contains(&self.responses.unsent()) {
            // The peer is slow, but it reads.
            self.input.reset_idle_timer(Instant::now());
        }
        self.connection.set_unsent(self.responses.unsent());
        if self.connection.is_closed() { Err(SessionEndReason::Closed) } else { Ok(()) }
    }

    /// Writes the responses to requests before a malformed frame, if the socket accepts them at once.
    fn flush_and_end(&mut self, end: SessionEndReason) -> SessionEndReason {
        let _ = self.responses.write_to(self.writer);
        end
    }

    fn may_read(&self) -> bool {
        self.responses.have_request_room() && self.tasks.has_room()
    }

    fn is_settled(&self) -> bool {
        self.responses.is_empty() && self.tasks.is_empty()
    }

    /// Returns when the peer has been silent or anonymous for too long, or a response has waited too long for slaves.
    fn due(&self) -> Instant {
        self.responses
            .commits
            .deadline()
            .into_iter()
            .chain(self.authentication.deadline())
            .fold(self.input.due(), Ord::min)
    }

    fn is_overdue(&mut self) -> Result<(), SessionEndReason> {
        let now = Instant::now();
        if self.authentication.is_overdue(now) {
            return Err(SessionEndReason::Unauthenticated);
        }
        self.responses.expire();
        if !self.may_read() {
            self.input.reset_frame_timer(now);
        }
        // A client that waits for a response may be silent, and needs time after the response as well.
        let awaits_response = self.responses.wait_for_disk() || !self.tasks.is_empty();
        if std::mem::replace(&mut self.awaits_response, awaits_response) || awaits_response {
            self.input.reset_idle_timer(now);
        }
        self.input.check(now)
    }

    fn read(&mut self) -> Result<(), SessionEndReason> {
        match self.input.read()? {
            Some(last_seen) => self.handle_frames(last_seen),
            None => Ok(()),
        }
    }

    fn take_posted(&mut self) {
        for event in self.connection.take_posted() {
            match event {
                ConnectionEvent::Push(push) => self.responses.put(&pushes::encode(*push)),
                ConnectionEvent::Ready(ready_poll) if self.ready_polls.is_empty() && self.may_resume_polls() => {
                    self.resume_poll(ready_poll)
                }
                ConnectionEvent::Ready(ready_poll) => {
                    if let ReadyPoll::Pop(poll) = &ready_poll {
                        self.service.wake_next(poll);
                    }
                    self.ready_polls.push_back(ready_poll);
                }
            }
        }
    }

    /// Continues the request of a finished task, and those of the tasks that have finished with it.
    fn take_finished(&mut self, request: InFlightRequest, reply: HandlerResult) {
        self.reply(request, reply);
        while let Some((request, reply)) = self.tasks.take_finished() {
            self.reply(request, reply);
        }
    }

    /// Returns true if there is room for the responses of held pulls and pops. Otherwise they wait, without taking
    /// messages.
    fn may_resume_polls(&self) -> bool {
        self.responses.have_room() && self.tasks.has_blocking_room()
    }

    fn resume_poll(&mut self, ready_poll: ReadyPoll) {
        let Self { service, connection, .. } = &*self;
        let (code, waiter, since, reply) = match ready_poll {
            ReadyPoll::Pull(pull) => {
                let since = pull.until.and_then(|until| until.checked_sub(pull.hold)).unwrap_or(self.turn);
                (
                    request::PULL_MESSAGE,
                    pull.waiter,
                    since,
                    service.resume_pull(connection, *pull).and_then(consume::encode_pull),
                )
            }
            ReadyPoll::Pop(poll) if poll.request.pop.is_some() => (
                request::POP_MESSAGE,
                poll.waiter,
                poll.since,
                service.resume_poll(connection, *poll).and_then(consume::encode_pop),
            ),
            ReadyPoll::Pop(poll) => (
                request::NOTIFICATION,
                poll.waiter,
                poll.since,
                service.resume_poll(connection, *poll).and_then(consume::encode_notification),
            ),
        };
        if let Some(head) = RequestHead::from_waiter(code, waiter) {
            self.reply(InFlightRequest { head, body_bytes: 0, since, stage: RequestStage::Resumed }, reply);
        }
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.service.disconnect(&self.connection);
    }
}
