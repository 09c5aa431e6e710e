//! Registers the broker at the name servers: at the start, every 30 s, and at once after a change of topics or
//! users. Unregisters it at the end.
//!
//! Each name server has one task and one connection. While it is open, the name server considers the broker alive.
//! After the first registration, our name server gets only the topics that changed. Apache's always gets all.

use std::sync::Arc;
use std::time::Duration;

use mq_auth::{AuthenticationMode, UserTable};
use mq_net::{Connector, RpcClient, RpcError};
use mq_protocol::body::{self, RegisterBrokerBody, TopicConfigTable};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    BrokerIdentity, RegisterBroker, RegisterBrokerResponse, RegisterUserTable, UserTableVersion,
};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::background::drain::orders;
use crate::broker::Broker;
use crate::broker::settings::{address_for_slaves, advertised_host};
use crate::config::BrokerConfig;
use crate::peers::name_servers::{MasterAddresses, RegistrationRole, RegistrationState};
use crate::peers::rpc;
use crate::tables::topics::TopicTableVersion;

/// How long a stopping broker waits for a name server: for a pending response, and again for the response to its
/// unregistration.
const UNREGISTER_TIMEOUT: Duration = Duration::from_millis(900);
/// Pause between attempts to reach a name server.
const MIN_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// The data of a registration besides the topics and the users.
#[derive(Clone, Debug)]
pub(crate) struct RegistrationSettings {
    pub(crate) identity: BrokerIdentity,
    pub(crate) ha_addr: String,
    pub(crate) name_servers: Vec<String>,
    pub(crate) interval: Duration,
    connector: Connector,
    authenticates: bool,
}

impl RegistrationSettings {
    pub(crate) fn new(config: &BrokerConfig) -> Self {
        let host = advertised_host(config);
        Self {
            identity: BrokerIdentity {
                broker_name: config.broker_name.as_str().into(),
                broker_addr: host.with_port(config.listen_port).into(),
                cluster_name: config.cluster_name.as_str().into(),
                broker_id: config.replication.broker_id,
            },
            ha_addr: address_for_slaves(config),
            name_servers: config.name_servers.clone(),
            interval: config.register_interval,
            connector: config.security.connector(),
            authenticates: config.security.authentication != AuthenticationMode::Disabled,
        }
    }
}

/// Keeps the broker registered until `shutdown`, then unregisters.
pub(crate) async fn run(broker: Arc<Broker>, shutdown: CancellationToken) {
    let registrant = RegistrationSettings::new(&broker.settings.config);
    let mut tasks = JoinSet::new();
    for (index, addr) in registrant.name_servers.iter().enumerate() {
        let link = NameServerLink {
            index,
            addr: addr.clone(),
            registrant: registrant.clone(),
            broker: broker.clone(),
            registrations: broker.peers.name_servers.registrations.clone(),
        };
        tasks.spawn(link.run(shutdown.clone()));
    }
    while tasks.join_next().await.is_some() {}
}

/// The connection to one name server.
struct NameServerLink {
    index: usize,
    addr: String,
    registrant: RegistrationSettings,
    broker: Arc<Broker>,
    registrations: RegistrationState,
}

/// The state of the offers of users over one connection.
#[derive(Default)]
struct UserTableOffers {
    has_offered: bool,
    /// True for Apache's name server, which has no users.
    is_unsupported: bool,
    has_warned: bool,
}

/// The last registration over a connection to a name server that accepts increments.
struct RegisteredTopics {
    role: RegistrationRole,
    topics: TopicTableVersion,
}

impl NameServerLink {
    async fn run(self, shutdown: CancellationToken) {
        let mut backoff = MIN_BACKOFF;
        let mut roles = self.registrations.role();
        loop {
            let mut known = false;
            let stayed = self.stay_registered(&mut known, &shutdown).await;
            self.registrations.warn(self.index, None);
            self.registrations.note_users(self.index, None);
            if known {
                self.registrations.note(self.index, None);
                backoff = MIN_BACKOFF;
            }
            let Err(error) = stayed else { return };
            warn!(name_server = self.addr, %error, "not registered; trying again");
            tokio::select! {
                () = sleep(backoff) => backoff = (backoff * 2).min(MAX_BACKOFF),
                _ = roles.changed() => {}
                () = shutdown.cancelled() => return,
            }
        }
    }

    /// Returns `Ok` only after `shutdown`.
    async fn stay_registered(&self, known: &mut bool, shutdown: &CancellationToken) -> Result<(), RpcError> {
        let mut changes = self.broker.metadata.topics.changes();
        let mut user_changes = self.broker.metadata.users.changes();
        let mut offers = UserTableOffers::default();
        let mut last = None;
        let mut roles = self.registrations.role();
        let connecting = async {
            let _ = roles.wait_for(Option::is_some).await;
            rpc::connect(&self.registrant.connector, &self.addr).await
        };
        let Some(mut client) = shutdown.run_until_cancelled(connecting).await.transpose()? else { return Ok(()) };
        let mut role = RegistrationRole { broker_id: self.registrant.identity.broker_id, epoch: None };
        loop {
            let version = *changes.borrow_and_update();
            role = roles.borrow_and_update().unwrap_or(role);
            let user_revision = *user_changes.borrow_and_update();
            let registering = async {
                self.update_orders(&mut client).await?;
                let response = self.register(&mut client, role, &mut last).await?;
                // A name server keeps users only for a broker that is registered.
                self.offer_users(&mut client, role, &mut offers).await.map(|()| response)
            };
            let response = tokio::select! {
                registered = registering => registered?,
                () = async { shutdown.cancelled().await; sleep(UNREGISTER_TIMEOUT).await } => return Ok(()),
            };
            if let Ok(RegisterBrokerResponse { master_addr: Some(clients), ha_server_addr: Some(slaves), .. }) =
                response.header()
            {
                self.registrations
                    .note_master(MasterAddresses { clients: clients.to_string(), slaves: slaves.to_string() });
            }
            let remark = response.remark.filter(|remark| !remark.is_empty()).map(|remark| remark.to_string());
            if let Some(remark) = &remark {
                warn!(name_server = self.addr, "{remark}");
            }
            self.registrations.warn(self.index, remark);
            self.registrations.note_users(self.index, Some(user_revision));
            self.registrations.note(self.index, Some(version));
            if !*known {
                *known = true;
                info!(name_server = self.addr, broker = %self.registrant.identity.broker_name, "registered");
            }
            tokio::select! {
                () = sleep(self.registrant.interval) => {}
                _ = changes.changed() => {}
                _ = user_changes.changed() => {}
                _ = roles.changed() => {}
                () = self.registrations.master_address_requested() => {}
                end = client.closed() => return Err(end.into()),
                () = shutdown.cancelled() => break,
            }
        }
        // Stop others from waiting for this name server to learn of changes.
        self.registrations.note_users(self.index, None);
        self.registrations.note(self.index, None);
        let identity = BrokerIdentity { broker_id: role.broker_id, ..self.registrant.identity.clone() };
        let unregister = Command::request_with(request::UNREGISTER_BROKER, &identity);
        let result = timeout(UNREGISTER_TIMEOUT, client.call(unregister)).await;
        if let Err(error) = result.unwrap_or(Err(RpcError::Timeout)) {
            debug!(name_server = self.addr, %error, "the broker could not unregister at the name server");
        }
        Ok(())
    }

    /// Updates the static orders of a name server that may have missed a drain. A rejection does not fail registration.
    async fn update_orders(&self, client: &mut RpcClient) -> Result<(), RpcError> {
        match Box::pin(orders::update(&self.broker, client)).await {
            Err(RpcError::Rejected { remark, .. }) => {
                warn!(
                    name_server = self.addr,
                    "the routes of ordered topics may still list a drained broker: {remark}"
                );
                Ok(())
            }
            updated => updated.map(drop),
        }
    }

    /// Sends the changes since the `last` registration, or all topics if the name server does not take them.
    async fn register(
        &self,
        client: &mut RpcClient,
        role: RegistrationRole,
        last: &mut Option<RegisteredTopics>,
    ) -> Result<Command, RpcError> {
        let topics = self.broker.metadata.topics.version();
        let mut accepted = None;
        if let Some(last) = last.take().filter(|last| last.role == role) {
            let removed = topics.group_topics_removed_since(&last.topics);
            let increment = self.registration(role, topics.registration(Some(&last.topics)), removed, true);
            accepted = Some(client.exchange(increment).await?).filter(|reply| reply.code == response::SUCCESS);
        }
        let response = match accepted {
            Some(response) => response,
            None => client.call(self.registration(role, topics.registration(None), Vec::new(), false)).await?,
        };
        if let Ok(RegisterBrokerResponse { accepts_increments: Some(true), .. }) = response.header() {
            *last = Some(RegisteredTopics { role, topics });
        }
        Ok(response)
    }

    /// Makes sure that the name server has the users. A rejection does not end the registration.
    async fn offer_users(
        &self,
        client: &mut RpcClient,
        role: RegistrationRole,
        offers: &mut UserTableOffers,
    ) -> Result<(), RpcError> {
        let table = self.broker.metadata.users.snapshot();
        // After an earlier offer, an empty table revokes its users.
        let is_needed = self.registrant.authenticates || offers.has_offered || !table.is_empty();
        if offers.is_unsupported || !is_needed {
            return Ok(());
        }
        offers.has_offered = true;
        // Any OS user can listen on a loopback port while the name server is down.
        let is_trusted =
            if self.registrant.authenticates { client.peer_identity().is_node } else { client.is_private() };
        let reason = if is_trusted {
            match self.send_users(client, role, &table).await {
                Err(RpcError::Rejected { code, remark }) => {
                    offers.is_unsupported = code == response::REQUEST_CODE_NOT_SUPPORTED;
                    remark
                }
                sent => return sent,
            }
        } else {
            "signing keys are not sent in plain text; set tlsMode=preferred or enforcing".to_owned()
        };
        if self.registrant.authenticates && !std::mem::replace(&mut offers.has_warned, true) {
            warn!(name_server = self.addr, "the name server does not get this broker's users: {reason}");
        }
        Ok(())
    }

    /// Asks for the name server's version first, so that only a name server that needs the keys gets them.
    async fn send_users(
        &self,
        client: &mut RpcClient,
        role: RegistrationRole,
        table: &UserTable,
    ) -> Result<(), RpcError> {
        let header = RegisterUserTable {
            broker_name: self.registrant.identity.broker_name.clone(),
            broker_id: role.broker_id.cast_signed(),
            version: table.version(),
        };
        let offer = Command::request_with(request::REGISTER_USER_TABLE, &header);
        let known = client.call(offer.clone()).await?.header::<UserTableVersion>().ok().and_then(|known| known.version);
        if known != Some(table.version()) {
            client.call(offer.with_body(table.to_json())).await?;
        }
        Ok(())
    }

    fn registration(
        &self,
        RegistrationRole { broker_id, epoch }: RegistrationRole,
        mut topics: TopicConfigTable,
        removed_topics: Vec<String>,
        is_increment: bool,
    ) -> Command {
        if let Some(epoch) = epoch {
            topics.data_version.state_version = epoch.0.cast_signed();
        }
        let body = body::to_json(&RegisterBrokerBody {
            filter_server_list: Vec::new(),
            topic_config_serialize_wrapper: topics,
            removed_topics,
        });
        let BrokerIdentity { broker_name, broker_addr, cluster_name, .. } = self.registrant.identity.clone();
        let header = RegisterBroker {
            broker_name,
            broker_addr,
            cluster_name,
            ha_server_addr: Some(self.registrant.ha_addr.as_str().into()),
            broker_id,
            heartbeat_timeout_millis: None,
            enable_acting_master: Some(false),
            compressed: Some(false),
            body_crc32: Some(crc32fast::hash(&body) & 0x7FFF_FFFF),
            zone_name: None,
            is_increment: is_increment.then_some(true),
        };
        Command::request_with(request::REGISTER_BROKER, &header).with_body(body)
    }
}
