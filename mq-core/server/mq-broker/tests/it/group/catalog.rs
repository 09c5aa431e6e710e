//! A group follows the catalog, which the test writes as the master of another broker would.

use mq_auth::{AuthenticationMode, Credentials, UserTable, UserType};
use mq_net::TlsMode;
use mq_protocol::body::{TopicConfig, perm};
use mq_protocol::catalog::{CatalogChanges, CatalogCommand, CatalogQuery, Definition, DefinitionKind};
use mq_test_support::{FrameClient, equal};
use mq_testkit::replica::{MemoryReplica, ReplicaOptions};

use super::*;
use crate::harness::SendBuilder;
use crate::node_certificates::NodeCertificates;
use crate::users::{command, create_user, delete_user, saved_names};

fn read_request(group: &Group) -> Command {
    let query = CatalogQuery { cluster: group.machines[0].config.cluster_name.clone(), after: None };
    Command::request(request::GET_CATALOG).with_body(to_json(&query))
}

async fn read(group: &Group) -> CatalogChanges {
    let (_, response) =
        eventually("a leader", async || group.name_servers.query_leader(read_request(group)).await).await;
    group::decode(&response.body).unwrap()
}

async fn write(group: &Group, definition: Definition) {
    let version = read(group).await.cursor.version;
    group.command(GroupCommand::ChangeCatalog(CatalogCommand::Write { version, definitions: vec![definition] })).await;
}

async fn begin_catalog(group: &Group, definitions: Vec<Definition>) {
    group.command(GroupCommand::ChangeCatalog(CatalogCommand::Seed { id: 7, definitions, is_last: false })).await;
    eventually("the master's seed", async || read(group).await.unseeded.is_empty()).await;
}

#[tokio::test]
async fn broker_that_was_away_applies_deletions_once_before_it_serves() {
    let mut group = Group::start("").await;
    begin_catalog(&group, Vec::new()).await;
    let mut client = group.connect(group.in_sync(3).await).await;
    call_ok(&mut client, create_user("alice")).await;
    call_ok(&mut client, SendBuilder::to("T").body("old").command()).await;
    group.cut_power(&[0, 1, 2], CrashMode::Drop, 0).await;
    let topic = Definition::new(DefinitionKind::Topic, "T", &TopicConfig::new("T", 1, perm::READ_WRITE));
    write(&group, Definition::deletion(DefinitionKind::User, "alice")).await;
    write(&group, Definition::deletion(DefinitionKind::Topic, "T")).await;
    write(&group, topic.clone()).await;

    (0..3).for_each(|machine| group.power_on(machine));
    let master = group.master_where(|_| true).await;
    assert_eq!(saved_names(group.machines[master].env.directory.path()), "");
    call_ok(&mut group.connect(master).await, SendBuilder::to("T").body("new").command()).await;

    // The catalog entry still records the earlier deletion. Writing it again must not delete the new message.
    write(&group, topic).await;
    let [successor, _] = others(group.in_sync(3).await);
    group.transfer(successor).await;
    assert_eq!(distinct_bodies(&mut group.connect(successor).await, "T").await, ["new"]);
}

#[tokio::test]
async fn permissive_name_server_keeps_the_users_of_the_catalog_from_strangers() {
    let certificates = NodeCertificates::generate();
    let mut group = Group::prepare(1, "").await;
    group.secure(&certificates.security(AuthenticationMode::Permissive, TlsMode::Preferred)).await;
    group.bootstrap().await;
    let mut users = UserTable::default();
    users.add_user("alice", "a long secret", UserType::Super).unwrap();
    let definitions = vec![Definition::new(DefinitionKind::User, "alice", users.get("alice").unwrap())];
    begin_catalog(&group, definitions.clone()).await;
    let command = GroupCommand::ChangeCatalog(CatalogCommand::Write { version: 0, definitions });
    let change =
        Command::request(request::GROUP_COMMAND).with_body(to_json(&GroupProposal { group: NAME.into(), command }));
    let mut stranger = FrameClient::new(Security::default().connector().connect(group.name_server()).await.unwrap());
    for request in [read_request(&group), change, Command::request(request::RAFT_APPEND)] {
        assert_eq!(stranger.call(request).await.code, response::NO_PERMISSION);
    }
}

#[tokio::test]
async fn restored_broker_keeps_a_deleted_topic_but_no_deleted_user() {
    let mut group = Group::start_stable("").await;
    let configuration = format!("brokerName=broker-b\nnamesrvAddr={}\n", group.name_server());
    let _other =
        MemoryReplica::start(ReplicaOptions { configuration, bootstraps: true, ..ReplicaOptions::default() }).unwrap();
    eventually("both seeds", async || read(&group).await.seeded.len() == 2).await;
    let master = group.in_sync(3).await;
    let mut client = group.connect(master).await;
    call_ok(&mut client, create_user("alice")).await;
    call_ok(&mut client, SendBuilder::to("T").body("kept").command()).await;
    // From here on, the master's directory is what a restore to this time gives.
    group.cut_power(&[0, 1, 2], CrashMode::Drop, 0).await;
    write(&group, Definition::deletion(DefinitionKind::User, "alice")).await;
    write(&group, Definition::deletion(DefinitionKind::Topic, "T")).await;

    group.delete_at_controller().await;
    let ReplicaMachine { config, disk, .. } = &group.machines[master];
    bootstrap_group_on(Arc::new(disk.clone()), config).unwrap();
    group.power_on(master);
    group.master_where(|_| true).await;
    assert_eq!(saved_names(group.machines[master].env.directory.path()), "");
    assert_eq!(distinct_bodies(&mut group.connect(master).await, "T").await, ["kept"]);
}

/// Starts replicas that enforce authentication, and a name server in this mode. Returns a node's connection to the master.
async fn enforcing_group(certificates: &NodeCertificates, name_server: AuthenticationMode) -> (Group, Client) {
    let settings = r#"initAuthenticationUser={"username":"admin","password":"a long secret"}"#;
    let mut group = Group::prepare_with_heartbeat_timeout(1, Duration::from_secs(3600), settings).await;
    group.secure(&certificates.security(name_server, TlsMode::Preferred)).await;
    for machine in &mut group.machines {
        machine.config.security.authentication = AuthenticationMode::Enforcing;
    }
    group.bootstrap().await;
    let client = group.connect_as_node(group.in_sync(3).await).await;
    (group, client)
}

#[tokio::test]
async fn enforcing_broker_gives_no_keys_to_a_catalog_that_anybody_can_read() {
    let certificates = NodeCertificates::generate();
    let (group, mut client) = Box::pin(enforcing_group(&certificates, AuthenticationMode::Disabled)).await;
    group
        .command(GroupCommand::ChangeCatalog(CatalogCommand::Seed { id: 7, definitions: Vec::new(), is_last: false }))
        .await;
    eventually("the master rejects the catalog", async || {
        client.call(create_user("alice")).await.remark.is_some_and(|remark| remark.contains("--authentication-mode"))
    })
    .await;
    assert!(read(&group).await.entries.is_empty());
}

#[tokio::test]
async fn broker_without_master_does_not_keep_a_deleted_user_valid_at_the_name_server() {
    let certificates = NodeCertificates::generate();
    let (group, mut client) = Box::pin(enforcing_group(&certificates, AuthenticationMode::Enforcing)).await;
    begin_catalog(&group, Vec::new()).await;
    call_ok(&mut client, create_user("alice").with_body(r#"{"password":"a long secret"}"#.to_owned())).await;
    let users = mq_broker::read_user_table(group.machines[group.in_sync(3).await].env.directory.path()).unwrap();
    let config = &group.machines[0].config;
    let version = users.version().to_string();
    let fields = [
        ("brokerName", "broker-b"),
        ("brokerAddr", "127.0.0.1:1"),
        ("clusterName", config.cluster_name.as_str()),
        ("brokerId", "1"),
        ("version", version.as_str()),
    ];
    let mut slave = FrameClient::new(config.security.connector().connect(group.name_server()).await.unwrap());
    for request in [
        command(request::REGISTER_BROKER, &fields),
        command(request::REGISTER_USER_TABLE, &fields).with_body(users.to_json()),
    ] {
        assert_eq!(slave.call(request).await.code, response::SUCCESS);
    }
    let mut alice = FrameClient::new(Security::default().connector().connect(group.name_server()).await.unwrap());
    let mut signed = Command::request(request::GET_BROKER_CLUSTER_INFO);
    Credentials::new("alice", "a long secret").sign(&mut signed);
    assert_eq!(alice.call(signed.clone()).await.code, response::SUCCESS);
    call_ok(&mut client, delete_user("alice")).await;
    eventually("the rejection", async || equal(alice.call(signed.clone()).await.code, response::NO_PERMISSION)).await;
}
