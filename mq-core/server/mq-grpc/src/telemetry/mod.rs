//! The telemetry stream: it carries a client's settings to the broker, and the broker's requests to the client.
//!
//! Some clients need minutes to open a stream again, and some never do. So a stream outlives its session and its
//! broker, and attaches to the next one with the client's last settings.

mod forwarded;
mod keepalive;
mod requests;
mod routed;
mod settings;

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use mq_auth::Principal;
use mq_broker::QueuedPushRequest;
use mq_broker::limits::CLIENT_RESPONSE_TIMEOUT;
use mq_grpc_api::v2;
use mq_grpc_api::v2::telemetry_command::Command;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};
use tracing::debug;

use self::routed::RoutedStreams;
use crate::authentication::{Signature, authenticate, until_revoked};
use crate::call::{Call, Caller};
use crate::forwarding::{Destination, next_destination};
use crate::local_broker::LocalBroker;
use crate::rejection::{Rejection, ok_status};
use crate::server::ServerState;
use crate::session::{ClientSettings, SessionEnd, StreamRegistration};

/// Boxed, because a channel allocates room for 32 items at once.
type Item = Box<Result<v2::TelemetryCommand, Status>>;

/// Starts the task of a stream, and returns the commands for the client.
pub(crate) fn open(
    server: Arc<ServerState>,
    caller: Caller,
    signature: Signature,
    is_routed: bool,
    incoming: Streaming<v2::TelemetryCommand>,
) -> BoxStream<'static, Result<v2::TelemetryCommand, Status>> {
    let (outgoing, commands) = mpsc::channel(1);
    let stream = TelemetryStream {
        server,
        caller,
        signature,
        is_routed,
        is_verified: false,
        incoming,
        outgoing,
        announced: None,
        applied: None,
    };
    tokio::spawn(mq_process::catch_async(stream.run()));
    keepalive::with_keepalives(commands).map(|item: Item| *item).fuse().boxed()
}

struct TelemetryStream {
    server: Arc<ServerState>,
    caller: Caller,
    /// The signature with which the client has opened the stream.
    signature: Signature,
    /// True if the master of another broker has opened the stream for its client.
    is_routed: bool,
    /// True once a broker has accepted that signature.
    is_verified: bool,
    incoming: Streaming<v2::TelemetryCommand>,
    outgoing: mpsc::Sender<Item>,
    /// The client's last settings.
    announced: Option<Arc<ClientSettings>>,
    /// The settings that the client has got for them.
    applied: Option<Box<v2::Settings>>,
}

/// Why a stream ends. `None`: the client is done with it.
struct StreamEnd(Option<Status>);

impl From<Rejection> for StreamEnd {
    fn from(rejection: Rejection) -> Self {
        Self(Some(rejection.into_grpc_status()))
    }
}

impl TelemetryStream {
    async fn run(mut self) {
        let server = self.server.clone();
        let closing = server.closing.child_token();
        let end = tokio::select! {
            end = self.follow_brokers(&server) => end,
            () = closing.cancelled() => stopping(),
        };
        if let StreamEnd(Some(status)) = end {
            debug!(client = self.caller.key.client_id, reason = status.message(), "a telemetry stream ends");
            let _ = self.write(Err(status)).await;
        }
    }

    async fn follow_brokers(&mut self, server: &ServerState) -> StreamEnd {
        loop {
            let destination = tokio::select! {
                destination = Box::pin(next_destination(server, &self.caller.peer)) => destination,
                () = self.outgoing.closed() => return StreamEnd(None),
            };
            let end = match destination {
                Destination::Local(broker) => self.follow_local_broker(&broker).await,
                Destination::Master(master) => Box::pin(self.follow_master(server, master)).await,
            };
            if let Some(end) = end {
                return end;
            }
        }
    }

    /// Returns `None` if the stream goes on at the next broker.
    async fn follow_local_broker(&mut self, broker: &Arc<LocalBroker>) -> Option<StreamEnd> {
        let revoked = broker.revoked.child_token();
        let end = revoked.run_until_cancelled(self.follow_user(broker)).await;
        // A broker that steps down rejects everything, which is no reason to end the stream.
        end.filter(|StreamEnd(error)| error.is_none() || !revoked.is_cancelled())
    }

    /// A stream proves its user itself before it relies on later calls, because a proxy may put strangers on its connection.
    fn current_signature(&self) -> Signature {
        if self.is_verified { self.caller.peer.users.latest(&self.signature) } else { self.signature.clone() }
    }

    /// Serves the stream for as long as its user's signatures are valid at this broker.
    async fn follow_user(&mut self, broker: &Arc<LocalBroker>) -> StreamEnd {
        let peer = self.caller.peer.clone();
        let signature = self.current_signature();
        match authenticate(&broker.service, &peer, &signature) {
            Ok(principal) => self.caller.set_principal(principal),
            Err(rejection) => return rejection.into(),
        }
        self.is_verified = true;
        let is_user = self.caller.key.principal != Principal::Anonymous;
        tokio::select! {
            biased;
            rejection = until_revoked(&broker.service, &peer, &signature), if is_user => rejection.into(),
            end = self.follow_sessions(broker) => end,
        }
    }

    async fn follow_sessions(&mut self, broker: &Arc<LocalBroker>) -> StreamEnd {
        let mut unhandled = None;
        loop {
            if let Err(end) = self.serve_session(broker, unhandled.take()).await {
                return end;
            }
            // An open stream is no sign of life, so it does not open the next session itself.
            tokio::select! {
                () = broker.sessions.wait_for(&self.caller.key) => {}
                read = self.incoming.message() => match read {
                    Ok(Some(command)) => unhandled = Some(Box::new(command)),
                    ended => return StreamEnd(ended.err()),
                },
            }
        }
    }

    /// Attaches to the client's session, and serves it until it expires. `first` has been read from the client already.
    async fn serve_session(
        &mut self,
        broker: &Arc<LocalBroker>,
        first: Option<Box<v2::TelemetryCommand>>,
    ) -> Result<(), StreamEnd> {
        let call = Call {
            broker: broker.clone(),
            session: broker.session(&self.caller)?,
            deadline: None,
            subscription: None,
            report: None,
        };
        let mut registration = StreamRegistration::new(call.session.clone());
        call.service().repeat_missed_checks(call.connection());
        let mut group_changes = call.service().group_changes();
        // The steps are boxed, so that an idle stream keeps only the memory for waiting.
        Box::pin(self.restore_settings(&call)).await?;
        if let Some(command) = first {
            Box::pin(self.handle(&call, *command)).await?;
        }
        let mut routed = RoutedStreams::new(self.server.clone(), &self.caller, self.signature.clone());
        loop {
            let end = registration.state.borrow_and_update().end;
            match end {
                Some(SessionEnd::Terminated) => return Err(Box::pin(self.wait_for_close()).await),
                Some(SessionEnd::Expired) => return Ok(()),
                None => {}
            }
            routed.set_settings(self.announced.as_ref());
            let carries_requests = registration.is_newest() && !call.connection().is_closed();
            let step: BoxFuture<'_, Result<(), StreamEnd>> = tokio::select! {
                read = self.incoming.message() => match read {
                    Ok(Some(command)) => {
                        routed.pass_reply(&command);
                        Box::pin(self.handle(&call, command))
                    }
                    ended => return Err(StreamEnd(ended.err())),
                },
                Some(pushes) = call.connection().next_pushes(), if carries_requests => {
                    Box::pin(self.pass_on(&call, pushes))
                }
                command = routed.next_command(), if !self.is_routed => Box::pin(self.write(Ok(*command))),
                Ok(()) = group_changes.changed() => Box::pin(self.push_settings(&call)),
                _ = registration.state.changed() => continue,
            };
            step.await?;
        }
    }

    /// Leaves the end of the stream to a client that stops.
    async fn wait_for_close(&mut self) -> StreamEnd {
        self.announced = None;
        while let Ok(Some(_)) = self.incoming.message().await {}
        StreamEnd(None)
    }

    async fn restore_settings(&mut self, call: &Call) -> Result<(), StreamEnd> {
        let Some(announced) = self.announced.clone() else { return Ok(()) };
        call.join_with_settings(announced).await?;
        self.push_settings(call).await
    }

    async fn handle(&mut self, call: &Call, command: v2::TelemetryCommand) -> Result<(), StreamEnd> {
        call.session.note_call(&self.caller.peer, call.service().uptime());
        match command.command {
            Some(Command::Settings(settings)) => {
                let settings = ClientSettings::new(settings, &self.caller.peer)?;
                self.announced = Some(settings.clone());
                // A client waits for a response, also if nothing has changed.
                self.applied = None;
                call.join_with_settings(settings).await?;
                self.push_settings(call).await
            }
            Some(response) => {
                requests::on_response(call, command.status, response);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Sends the settings that apply to the client, unless it has them.
    async fn push_settings(&mut self, call: &Call) -> Result<(), StreamEnd> {
        let Some(announced) = self.announced.clone() else { return Ok(()) };
        let applied = match settings::applied_to(call, &announced) {
            Ok(applied) => applied,
            // The group has been deleted. The client learns that from its next call.
            Err(_) if self.applied.is_some() => return Ok(()),
            Err(rejection) => return Err(rejection.into()),
        };
        self.send_settings(applied).await
    }

    async fn send_settings(&mut self, applied: v2::Settings) -> Result<(), StreamEnd> {
        if self.applied.as_deref() == Some(&applied) {
            return Ok(());
        }
        self.send(Command::Settings(applied.clone())).await?;
        self.applied = Some(Box::new(applied));
        Ok(())
    }

    async fn pass_on(&mut self, call: &Call, pushes: Vec<QueuedPushRequest>) -> Result<(), StreamEnd> {
        for push in pushes {
            let command = requests::command_for(call, push);
            if let Some(command) = command {
                self.send(command).await?;
            }
        }
        Ok(())
    }

    async fn send(&mut self, command: Command) -> Result<(), StreamEnd> {
        self.write(Ok(v2::TelemetryCommand { status: Some(ok_status()), command: Some(command) })).await
    }

    /// Ends the stream of a client that does not read it, so that its checks go to others.
    async fn write(&mut self, item: Result<v2::TelemetryCommand, Status>) -> Result<(), StreamEnd> {
        match timeout(CLIENT_RESPONSE_TIMEOUT, self.outgoing.send(Box::new(item))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(StreamEnd(None)),
        }
    }
}

fn stopping() -> StreamEnd {
    StreamEnd(Some(Status::unavailable("the broker stops")))
}
