//! Handles the frames of a read: gathers sends and verdicts, calls the handlers of other requests, and passes on the
//! replies.

use mq_auth::AuthenticationRequest;
use mq_net::{Encode, ReadError};
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_protocol::frame::FrameError;
use mq_protocol::ids::LogOffset;
use tokio::time::Instant;
use tracing::debug;

use super::{InFlightRequest, RequestStage, Session, SessionEndReason};
use crate::error::{BrokerError, ErrorKind};
use crate::remoting::client::detached;
use crate::remoting::handlers::produce::{self, AppendResponse, send_response};
use crate::remoting::handlers::settle;
use crate::remoting::metrics::RpcMetricKey;
use crate::remoting::pushes;
use crate::remoting::reply::{HandlerResult, RequestHead, Response, ResponseResult, empty, response_code};
use crate::remoting::request_table::{self, RequestHandlerKind};
use crate::service::{AppendResult, Completion, Operation};

impl Session<'_> {
    /// Handles the frames for whose responses there is room.
    pub(super) fn handle_frames(&mut self, now: Instant) -> Result<(), SessionEndReason> {
        self.turn = now;
        let taken = self.take_frames();
        self.input.end_turn(now);
        // Requests before a malformed frame are handled, too. Verdicts come first: a producer may send a message again
        // right after its one-way commit, and that commit must not end the new half message as a copy.
        self.end_transactions();
        self.append();
        self.responses.commits.request_flush();
        if self.authentication.has_failed_too_often() {
            return Err(SessionEndReason::Unauthenticated);
        }
        Ok(taken.map_err(ReadError::from)?)
    }

    fn take_frames(&mut self) -> Result<(), FrameError> {
        while let Some(command) = self.input.take()? {
            self.take(command);
            if !self.may_read() || self.authentication.has_failed_too_often() {
                break;
            }
        }
        Ok(())
    }

    fn take(&mut self, command: Command) {
        if command.is_response() {
            let code = command.code;
            if !self.connection.respond(command.opaque, pushes::decode(command)) {
                debug!(connection = %self.connection, code, "unexpected response");
            }
            return;
        }
        if let Some(reply) = self.handle(&command).transpose() {
            self.note_held(&command, &reply);
            let request = self.new_request(RequestHead::new(&command));
            self.reply(InFlightRequest { body_bytes: command.body.len(), ..request }, reply);
        }
    }

    fn new_request(&self, head: RequestHead) -> InFlightRequest {
        InFlightRequest { head, body_bytes: 0, since: self.turn, stage: RequestStage::New }
    }

    /// Authenticates a request and calls its handler. `None`: the request was batched, and gets its response with the
    /// others of this read.
    fn handle(&mut self, request: &Command) -> Result<Option<Completion<Response>>, BrokerError> {
        let authenticated = self.service.authenticate(&self.connection, || AuthenticationRequest::remoting(request));
        self.authentication.record(authenticated.is_ok(), self.input.frames);
        authenticated?;
        if let Some(handover) = &mut self.handover {
            handover.cached_heartbeat.note(request);
        }
        let row = request_table::row(request.code)?;
        let Self { service, connection: from, appends, verdicts, responses, turn, .. } = self;
        let handled = match row.handler {
            RequestHandlerKind::Send => {
                produce::add_send(service, from, request, responses.commits.longest_wait(*turn), appends).map(|()| None)
            }
            RequestHandlerKind::Ack => settle::add_ack(service, from, request, appends),
            RequestHandlerKind::Verdict => produce::add_verdict(service, from, request, verdicts),
            RequestHandlerKind::Single(handler) => handler(service, from, request).map(Some),
        };
        handled.map_err(|error| row.error_for(service, from, error))
    }

    /// Keeps a poll that is held or may become so, because a successor of this master would have to serve it.
    fn note_held(&mut self, request: &Command, reply: &HandlerResult) {
        if let Some(handover) = &mut self.handover
            && matches!(reply, Ok(Completion::Held | Completion::Blocking(_)))
            && matches!(
                request_table::operation(request.code),
                Some(Operation::Pull | Operation::Pop | Operation::Notification)
            )
            && !request.is_oneway()
        {
            handover.held.insert(request.opaque, detached(request));
        }
    }

    /// Appends all sends and acknowledgements of this read with one lock and one append.
    fn append(&mut self) {
        if self.appends.is_empty() {
            return;
        }
        let mut appends = std::mem::take(&mut self.appends);
        let service = self.service.clone();
        let from = self.connection.sender();
        service.append(from, &mut appends, |head, result| self.put_appended(head, result));
        self.appends = appends;
    }

    fn put_appended(&mut self, head: RequestHead, result: AppendResult<'_>) {
        let AppendResult { outcome, waits_until, half, to_new_topic } = result;
        let (code, mut response) = match outcome {
            Ok(receipt) => {
                let is_send = request_table::operation(head.code) == Some(Operation::Send);
                let response =
                    || AppendResponse { head: head.success(), receipt: is_send.then(|| send_response(receipt)) };
                (response::SUCCESS, (!head.oneway).then(response))
            }
            Err(error) => {
                head.log_if_oneway(self.connection.peer(), error);
                let response = || AppendResponse { head: head.error(error), receipt: None };
                (response_code(error.kind()), (!head.oneway).then(response))
            }
        };
        if let Some(receipt) = response.take_if(|_| to_new_topic) {
            let receipt = self.service.once_routed(Completion::after_commit(waits_until, Response::from(receipt)));
            self.reply(InFlightRequest { stage: RequestStage::Counted, ..self.new_request(head) }, Ok(receipt));
        }
        let call = Some(RpcMetricKey { oneway: head.oneway, ..RpcMetricKey::new(head.code, code) });
        let Some(at) = waits_until else {
            self.responses.count(call, self.turn);
            return response.iter().for_each(|response| self.responses.put(response));
        };
        let response = response.as_ref().map(|response| response as &dyn Encode);
        self.responses.put_after_commit(at, self.turn, call, response, half);
    }

    /// Decides all verdicts of this read with one lock and one append.
    fn end_transactions(&mut self) {
        if self.verdicts.is_empty() {
            return;
        }
        let mut verdicts = std::mem::take(&mut self.verdicts);
        let service = self.service.clone();
        let from = self.connection.clone();
        service.end_transactions(&from, &mut verdicts, |head, outcome| {
            self.reply(self.new_request(head), outcome.and_then(|completion| completion.and_then(empty)));
        });
        self.verdicts = verdicts;
    }

    /// Takes the next step of a request.
    pub(super) fn reply(&mut self, request: InFlightRequest, reply: HandlerResult) {
        let stage = if request.stage == RequestStage::New { RequestStage::Background } else { request.stage };
        match reply {
            Ok(Completion::Ready(response)) => self.respond(request, Ok(response), None),
            Ok(Completion::AfterCommit { at, result }) => self.respond(request, result, Some(at)),
            Ok(Completion::Blocking(job)) => {
                self.tasks.start_blocking(&self.service, InFlightRequest { stage, ..request }, job)
            }
            Ok(Completion::Async(task)) => self.tasks.start_async(InFlightRequest { stage, ..request }, task),
            Ok(Completion::Held) => {}
            // Stale one-way commits are routine at every rebalance, so they are neither warnings nor counted.
            Err(error)
                if request.head.oneway && matches!(error.kind(), ErrorKind::InvalidOffset | ErrorKind::StaleOffset) =>
            {
                debug!("{error}");
            }
            Err(error) => self.respond(request, Err(error), None),
        }
    }

    /// Sends the result of a request, at once or when the log is committed up to `at`.
    fn respond(&mut self, request: InFlightRequest, result: ResponseResult, at: Option<LogOffset>) {
        let InFlightRequest { head, since, stage, .. } = request;
        if stage != RequestStage::New
            && let Some(handover) = self.handover.as_mut()
        {
            handover.held.remove(&head.opaque);
        }
        let response = result.unwrap_or_else(|error| {
            head.log_if_oneway(self.connection.peer(), &error);
            head.error(&error).into()
        });
        let call = RpcMetricKey {
            long_polling: stage == RequestStage::Resumed,
            oneway: head.oneway,
            ..RpcMetricKey::new(head.code, response.head.code)
        };
        let call = (stage != RequestStage::Counted).then_some(call);
        if !head.oneway
            && let Some(at) = at
        {
            // The turn may have begun long ago, unless the request is new.
            let now = if stage == RequestStage::New { self.turn } else { Instant::now() };
            return self.responses.put_after_commit(at, now, call, Some(&head.address(response.into_command())), None);
        }
        self.responses.count(call, since);
        if head.oneway {
            return;
        }
        let command = head.address(response.head);
        if response.slices.is_empty() {
            self.responses.put(&command);
        } else {
            self.responses.put_slices(&command, response.slices, response.bytes);
        }
    }
}
