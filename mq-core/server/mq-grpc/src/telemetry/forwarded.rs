//! A telemetry stream on a replica that does not lead. The replica opens a stream of its own to each master, and passes
//! commands on in both directions.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use mq_grpc_api::Channel;
use mq_grpc_api::v2;
use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::v2::telemetry_command::Command;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::{Code, Request, Status, Streaming};
use tracing::debug;

use super::{StreamEnd, TelemetryStream};
use crate::authentication::Signature;
use crate::forwarding::{MasterConnection, until_replaced};
use crate::routing::{ROUTED_KEY, set_flag};
use crate::server::ServerState;
use crate::session::ClientSettings;

/// The pause before another stream to the same master, after one has failed.
const REOPEN_INTERVAL: Duration = Duration::from_millis(200);
/// The statuses that are about the client, so that another stream would get them, too.
pub(super) const FINAL_CODES: [Code; 4] =
    [Code::InvalidArgument, Code::Unauthenticated, Code::PermissionDenied, Code::ResourceExhausted];

/// This node's end of its stream to a master.
pub(super) struct MasterStream {
    /// Boxed, because a channel allocates room for 32 items at once.
    outgoing: mpsc::Sender<Box<v2::TelemetryCommand>>,
    pub(super) incoming: Streaming<v2::TelemetryCommand>,
}

impl MasterStream {
    pub(super) async fn open(
        channel: Channel,
        client_id: &str,
        signature: Signature,
        is_routed: bool,
    ) -> Result<Self, Status> {
        let (outgoing, mut queued) = mpsc::channel::<Box<v2::TelemetryCommand>>(1);
        let commands = stream::poll_fn(move |context| queued.poll_recv(context).map(|next| next.map(|boxed| *boxed)));
        // A check has a whole message, which the master has limited.
        let mut client =
            MessagingServiceClient::new(channel.with_client_id(client_id)?).max_decoding_message_size(usize::MAX);
        let mut request = Request::new(commands);
        signature.add_to(request.metadata_mut().as_mut());
        if is_routed {
            set_flag(request.metadata_mut().as_mut(), ROUTED_KEY);
        }
        Ok(Self { outgoing, incoming: client.telemetry(request).await?.into_inner() })
    }

    pub(super) async fn send_settings(&mut self, settings: Option<Arc<ClientSettings>>) {
        if let Some(settings) = settings {
            let command = Some(Command::Settings(v2::Settings::clone(&settings)));
            self.send(v2::TelemetryCommand { status: None, command }).await;
        }
    }

    pub(super) async fn send(&mut self, command: v2::TelemetryCommand) {
        // The next read reports a stream that has ended.
        let _ = self.outgoing.send(Box::new(command)).await;
    }
}

impl TelemetryStream {
    /// Returns `None` if the client's stream goes on, at another master or on another connection.
    pub(super) async fn follow_master(&mut self, server: &ServerState, master: MasterConnection) -> Option<StreamEnd> {
        let MasterConnection { target, channel } = master;
        let peer = self.caller.peer.clone();
        let forwarding = async {
            match self.forward(channel).await {
                Ok(end) => return Some(end),
                Err(status) if FINAL_CODES.contains(&status.code()) => return Some(StreamEnd(Some(status))),
                Err(status) => debug!(reason = status.message(), "a telemetry stream to the master has failed"),
            }
            sleep(REOPEN_INTERVAL).await;
            None
        };
        tokio::select! {
            end = forwarding => end,
            () = until_replaced(server, &peer, &target) => None,
        }
    }

    /// An error is that of the stream to the master.
    async fn forward(&mut self, channel: Channel) -> Result<StreamEnd, Status> {
        let signature = self.current_signature();
        let mut master =
            Box::pin(MasterStream::open(channel, &self.caller.key.client_id, signature, self.is_routed)).await?;
        self.is_verified = true;
        Box::pin(master.send_settings(self.announced.clone())).await;
        loop {
            let passed = tokio::select! {
                read = self.incoming.message() => match read {
                    Ok(Some(command)) => Box::pin(self.pass_to_master(command, &mut master)).await,
                    ended => Err(StreamEnd(ended.err())),
                },
                read = master.incoming.message() => match read? {
                    Some(command) => Box::pin(self.pass_to_client(command)).await,
                    None => Err(StreamEnd(None)),
                },
            };
            if let Err(end) = passed {
                return Ok(end);
            }
        }
    }

    async fn pass_to_master(
        &mut self,
        command: v2::TelemetryCommand,
        master: &mut MasterStream,
    ) -> Result<(), StreamEnd> {
        if let Some(Command::Settings(settings)) = &command.command {
            self.announced = Some(ClientSettings::new(settings.clone(), &self.caller.peer)?);
            // A client waits for a response, also if nothing has changed.
            self.applied = None;
        }
        master.send(command).await;
        Ok(())
    }

    /// Each master responds to the settings, but the client needs only a response that is new.
    async fn pass_to_client(&mut self, command: v2::TelemetryCommand) -> Result<(), StreamEnd> {
        match command.command {
            Some(Command::Settings(applied)) => self.send_settings(applied).await,
            _ => self.write(Ok(command)).await,
        }
    }
}
