//! The telemetry streams that a master opens to the other brokers on behalf of a client, so that their checks and
//! commands reach the client. No failure of these streams ends the client's own stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mq_grpc_api::v2;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_protocol::cluster::ClusterView;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tracing::debug;

use super::forwarded::{FINAL_CODES, MasterStream};
use super::requests::requesting_broker;
use crate::authentication::Signature;
use crate::call::Caller;
use crate::forwarding::connect_to_broker;
use crate::server::ServerState;
use crate::session::ClientSettings;
use crate::transport::Peer;

/// The pause after a stream has failed. A new master gets its stream at once.
const REOPEN_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a broker has rejected the client. It is long, because brokers limit failed authentications.
const REJECTED_INTERVAL: Duration = Duration::from_secs(10);
/// Limit of the client's replies that are queued for one broker. A further reply is dropped, so the operator's request,
/// for example for a stack trace, times out.
const MAX_QUEUED_REPLIES: usize = 2;

/// Boxed, because a channel allocates room for 32 items at once.
type BoxedCommand = Box<v2::TelemetryCommand>;

/// One client's streams to the other brokers. Dropping this value closes them.
pub(super) struct RoutedStreams {
    client: RoutedClient,
    view: watch::Receiver<Arc<ClusterView>>,
    commands: mpsc::Receiver<BoxedCommand>,
    by_name: BTreeMap<String, RoutedStream>,
}

struct RoutedStream {
    address: String,
    replies: mpsc::Sender<BoxedCommand>,
    _task: AbortOnDropHandle<()>,
}

/// What the task of each stream knows of the client.
#[derive(Clone)]
struct RoutedClient {
    server: Arc<ServerState>,
    peer: Arc<Peer>,
    id: String,
    signature: Signature,
    settings: watch::Sender<Option<Arc<ClientSettings>>>,
    commands: mpsc::Sender<BoxedCommand>,
}

impl RoutedStreams {
    /// The local broker must have verified `signature`. The streams open when [`Self::next_command`] is polled.
    pub(super) fn new(server: Arc<ServerState>, caller: &Caller, signature: Signature) -> Self {
        let mut view = server.node.watch_cluster();
        view.mark_changed();
        let (sender, commands) = mpsc::channel(1);
        let client = RoutedClient {
            server,
            peer: caller.peer.clone(),
            id: caller.key.client_id.clone(),
            signature,
            settings: watch::Sender::new(None),
            commands: sender,
        };
        Self { client, view, commands, by_name: BTreeMap::new() }
    }

    /// Passes the client's settings on, unless the other brokers have them.
    pub(super) fn set_settings(&self, settings: Option<&Arc<ClientSettings>>) {
        let is_new = self.client.settings.borrow().as_ref().map(Arc::as_ptr) != settings.map(Arc::as_ptr);
        if is_new {
            self.client.settings.send_replace(settings.cloned());
        }
    }

    /// Forwards a client's reply if the request came from another broker.
    pub(super) fn pass_reply(&self, command: &v2::TelemetryCommand) {
        if let Some(stream) = requesting_broker(command).and_then(|name| self.by_name.get(name)) {
            let _ = stream.replies.try_send(Box::new(command.clone()));
        }
    }

    /// Returns the next command for the client. Cancelling it loses none.
    pub(super) async fn next_command(&mut self) -> BoxedCommand {
        loop {
            tokio::select! {
                command = self.commands.recv() => return command.expect("this value has a sender"),
                Ok(()) = self.view.changed() => self.follow_view(),
            }
        }
    }

    fn follow_view(&mut self) {
        let view = self.view.borrow().clone();
        let masters = self.client.server.other_masters(&view);
        self.by_name.retain(|name, stream| masters.get(name) == Some(&stream.address));
        for (name, address) in masters {
            self.by_name.entry(name.clone()).or_insert_with(|| {
                let (replies, queued) = mpsc::channel(MAX_QUEUED_REPLIES);
                let task = mq_process::spawn(self.client.clone().run(name, address.clone(), queued));
                RoutedStream { address, replies, _task: AbortOnDropHandle::new(task) }
            });
        }
    }
}

impl RoutedClient {
    async fn run(self, name: String, address: String, mut replies: mpsc::Receiver<BoxedCommand>) {
        loop {
            let mut pause = REOPEN_INTERVAL;
            if let Err(status) = self.run_stream(&name, &address, &mut replies).await {
                debug!(broker = %name, reason = status.message(), "a routed telemetry stream has failed");
                if FINAL_CODES.contains(&status.code()) {
                    pause = REJECTED_INTERVAL;
                }
            }
            sleep(pause).await;
        }
    }

    async fn run_stream(
        &self,
        name: &str,
        address: &str,
        replies: &mut mpsc::Receiver<BoxedCommand>,
    ) -> Result<(), Status> {
        let Some(channel) = connect_to_broker(&self.server, &self.peer, name, address).await else { return Ok(()) };
        let signature = self.peer.users.latest(&self.signature);
        let mut master = Box::pin(MasterStream::open(channel, &self.id, signature, true)).await?;
        let mut settings = self.settings.subscribe();
        settings.mark_changed();
        loop {
            tokio::select! {
                Ok(()) = settings.changed() => {
                    let latest = settings.borrow().clone();
                    Box::pin(master.send_settings(latest)).await;
                }
                Some(reply) = replies.recv() => Box::pin(master.send(*reply)).await,
                read = master.incoming.message() => {
                    let Some(command) = read? else { return Ok(()) };
                    // The client gets its settings from the broker that it has dialled.
                    if !matches!(command.command, Some(Command::Settings(_))) {
                        let _ = self.commands.send(Box::new(command)).await;
                    }
                }
            }
        }
    }
}
