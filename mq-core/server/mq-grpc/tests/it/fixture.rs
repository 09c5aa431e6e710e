//! A name server and a broker that serves gRPC, on free ports, and a client that makes raw calls.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use mq_admin::{Admin, TopicSettings};
use mq_broker::{BrokerConfig, NodeHandle, Security};
use mq_client::{ClientOptions, SecurityOptions};
use mq_grpc::GrpcServer;
use mq_grpc_api::Channel;
use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::v2::settings::PubSub;
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, ClientType, Code};
use mq_protocol::body::SubscriptionGroupConfig;
use mq_protocol::ids::UnixMillis;
use mq_store::{Clock, ManualClock, MemoryBackend, SystemClock};
use mq_test_support::TIMEOUT;
use mq_testkit::cluster::{self, ClusterOptions, FrontEnd};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

/// The time at which a manual clock starts.
pub(crate) const START: UnixMillis = UnixMillis(1_700_000_000_000);

/// Dropping it ends both servers. The store is in memory, and survives [`Cluster::restart`].
pub(crate) struct Cluster {
    /// The broker's port, which serves remoting and gRPC.
    pub(crate) address: String,
    pub(crate) name_server: String,
    pub(crate) node: NodeHandle,
    servers: cluster::Cluster,
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub(crate) async fn start_with(adjust: impl FnOnce(&mut BrokerConfig)) -> Self {
        Self::start_on(Arc::new(SystemClock), Security::default(), adjust).await
    }

    /// Starts with a clock that stands at [`START`]. A client expires when it advances by 120 s without a heartbeat.
    pub(crate) async fn start_with_manual_clock(adjust: impl FnOnce(&mut BrokerConfig)) -> (Self, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::at(START));
        (Self::start_on(clock.clone(), Security::default(), adjust).await, clock)
    }

    pub(crate) async fn start_on(
        clock: Arc<dyn Clock>,
        security: Security,
        adjust: impl FnOnce(&mut BrokerConfig),
    ) -> Self {
        let options =
            ClusterOptions { backend: Some(Arc::new(MemoryBackend::default())), clock, ..ClusterOptions::default() };
        let starting = cluster::Cluster::start_with(options, Some(grpc_front_end), |config| {
            config.commit_log_segment_bytes = 32 << 20;
            config.security = security;
            adjust(config);
        });
        let servers = Box::pin(starting).await.unwrap();
        Self {
            address: servers.broker.to_string(),
            name_server: servers.config().name_servers.join(";"),
            node: servers.node().unwrap(),
            servers,
        }
    }

    /// Stops the broker as SIGTERM does.
    pub(crate) async fn stop_broker(&mut self) {
        self.servers.stop_broker().await.unwrap();
    }

    /// Restarts the broker on the same store and port. Clients have to connect again.
    pub(crate) async fn restart(&mut self) {
        timeout(TIMEOUT, self.servers.restart()).await.expect("the broker restarts").unwrap();
        self.node = self.servers.node().unwrap();
    }

    /// Opens a connection whose calls have no client id.
    pub(crate) async fn channel(&self) -> Channel {
        Channel::connect(&self.address).await.unwrap()
    }

    /// Returns a client with a connection of its own.
    pub(crate) async fn client(&self, client_id: &str) -> Client {
        Client::new(self.channel().await.with_client_id(client_id).unwrap())
    }

    /// Returns the options of a remoting client.
    pub(crate) fn client_options(&self) -> ClientOptions {
        node_options(&self.name_server, &self.servers.config().security)
    }

    pub(crate) fn admin(&self) -> Admin {
        Admin::new(self.client_options()).unwrap()
    }

    /// `message_type` is the attribute `message.type`, such as `FIFO` or `MIXED`.
    pub(crate) async fn create_topic(&self, name: &str, queues: u32, message_type: &str) {
        let attributes = Some(format!("+message.type={message_type}"));
        let settings = TopicSettings { attributes, ..TopicSettings::with_queues(queues) };
        self.admin().create_topic(name, settings).await.unwrap();
    }

    /// Creates a group, or replaces its settings.
    pub(crate) async fn create_group(&self, name: &str, adjust: impl FnOnce(&mut SubscriptionGroupConfig)) {
        let mut group = SubscriptionGroupConfig { group_name: name.into(), ..SubscriptionGroupConfig::default() };
        adjust(&mut group);
        self.admin().put_group(&group).await.unwrap();
    }
}

/// Returns the options of a remoting client with all rights: it has the servers' certificate, if they have one.
pub(crate) fn node_options(name_server: &str, security: &Security) -> ClientOptions {
    let open = SecurityOptions::default();
    let options = match &security.tls {
        Some(tls) => open.tls(tls.tls_connector()),
        None => open,
    };
    ClientOptions::new(name_server).security(options)
}

pub(crate) fn grpc_front_end(node: NodeHandle, shutdown: CancellationToken) -> FrontEnd {
    let server = GrpcServer::new(node);
    FrontEnd { handler: server.handler(), task: Box::pin(async move { server.run(shutdown).await }) }
}

/// The generated client. Clones share the connection and the client id.
#[derive(Clone)]
pub(crate) struct Client(MessagingServiceClient<Channel>);

impl Deref for Client {
    type Target = MessagingServiceClient<Channel>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl Client {
    pub(crate) fn new(channel: Channel) -> Self {
        Self(MessagingServiceClient::new(channel).max_decoding_message_size(usize::MAX))
    }

    /// Opens a telemetry stream, and sends nothing on it.
    pub(crate) async fn open_stream(&mut self) -> Telemetry {
        self.try_open_stream().await.unwrap()
    }

    pub(crate) async fn try_open_stream(&mut self) -> Result<Telemetry, Status> {
        let (commands, mut queued) = mpsc::unbounded_channel();
        let outgoing = futures_util::stream::poll_fn(move |context| queued.poll_recv(context));
        Ok(Telemetry { commands, incoming: self.0.telemetry(outgoing).await?.into_inner() })
    }

    /// Starts as a real client does: opens a telemetry stream, sends settings, and waits for the broker's.
    pub(crate) async fn start(&mut self, settings: v2::Settings) -> Telemetry {
        let mut stream = self.open_stream().await;
        stream.sync_settings(settings).await.unwrap();
        stream
    }
}

/// A client's end of its telemetry stream. Dropping it cancels the stream.
pub(crate) struct Telemetry {
    commands: mpsc::UnboundedSender<v2::TelemetryCommand>,
    pub(crate) incoming: Streaming<v2::TelemetryCommand>,
}

impl Telemetry {
    pub(crate) fn send(&self, code: Code, command: Command) {
        let status = Some(v2::Status { code: code.into(), message: String::new() });
        // The next read reports a stream that has ended.
        let _ = self.commands.send(v2::TelemetryCommand { status, command: Some(command) });
    }

    /// Waits for the broker's next command. An error is the status with which the stream has ended, which may be OK.
    pub(crate) async fn next(&mut self) -> Result<Command, Status> {
        let skipping_keepalives = async {
            loop {
                match self.incoming.message().await {
                    Ok(Some(v2::TelemetryCommand { status: Some(status), .. })) if status.message == "keepalive" => {}
                    read => return read,
                }
            }
        };
        let command = timeout(TIMEOUT, skipping_keepalives).await.expect("the broker sends a command")?;
        command.map(|command| command.command.unwrap()).ok_or_else(|| Status::ok("the stream has ended"))
    }

    /// Ends the client's half of the stream, and returns the status with which the broker ends its own.
    pub(crate) async fn close(mut self) -> Status {
        // The new sender is connected to nothing.
        self.commands = mpsc::unbounded_channel().0;
        self.next().await.unwrap_err()
    }

    /// Sends settings, and returns those with which the broker responds.
    pub(crate) async fn sync_settings(&mut self, settings: v2::Settings) -> Result<v2::Settings, Status> {
        self.send(Code::Ok, Command::Settings(settings));
        match self.next().await? {
            Command::Settings(settings) => Ok(settings),
            other => panic!("expected settings, got {other:?}"),
        }
    }
}

pub(crate) fn resource(name: &str) -> Option<v2::Resource> {
    Some(v2::Resource { name: name.into(), ..v2::Resource::default() })
}

/// Returns the code of a response's status.
pub(crate) fn code(status: &Option<v2::Status>) -> Code {
    status.as_ref().expect("the response has a status").code()
}

pub(crate) fn producer_settings(topics: &[&str]) -> v2::Settings {
    let topics = topics.iter().filter_map(|topic| resource(topic)).collect();
    settings(ClientType::Producer, PubSub::Publishing(v2::Publishing { topics, ..v2::Publishing::default() }))
}

/// Returns the settings of a consumer that subscribes to all tags of one topic.
pub(crate) fn consumer_settings(client_type: ClientType, group: &str, topic: &str) -> v2::Settings {
    let expression = Some(v2::FilterExpression { r#type: v2::FilterType::Tag.into(), expression: "*".into() });
    let subscriptions = vec![v2::SubscriptionEntry { topic: resource(topic), expression }];
    let subscription = v2::Subscription { group: resource(group), subscriptions, ..v2::Subscription::default() };
    settings(client_type, PubSub::Subscription(subscription))
}

fn settings(client_type: ClientType, pub_sub: PubSub) -> v2::Settings {
    let agent = v2::Ua { language: v2::Language::Java.into(), version: "5.0.5".into(), ..v2::Ua::default() };
    v2::Settings {
        client_type: Some(client_type.into()),
        user_agent: Some(agent),
        pub_sub: Some(pub_sub),
        ..v2::Settings::default()
    }
}
