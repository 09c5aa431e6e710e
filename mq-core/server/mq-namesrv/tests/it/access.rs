//! Who may do what at a name server and its controller.

use mq_auth::AuthenticationMode::{self, Enforcing, Permissive};
use mq_auth::{Action, Credentials, MAX_FAILURES_PER_CONNECTION, UserTable, UserType};
use mq_namesrv::{ControllerConfig, NamesrvConfig};
use mq_net::{Connector, DEFAULT_NODE_NAME, NodeTls, TlsConnector, TlsMode};
use mq_protocol::body::{self, TopicList};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::group::{GroupCommand, GroupProposal, GroupState};
use mq_protocol::header::{RegisterUserTable, UserTableVersion};
use mq_protocol::ids::ReplicaId;
use mq_test_support::{FrameClient, equal, eventually};
use tempfile::TempDir;

use crate::{TestNameServer, json_registration, register, route_of, with_fields};

const PASSWORD: &str = "a long password";
const FOR_NODES: [i32; 12] = [103, 104, 322, 904, 7017, 7035, 7101, 7104, 7105, 7106, 7107, 7109];
const FOR_ANY_USER: [i32; 5] = [105, 106, 206, 224, 304];
const FOR_CLUSTER_GET: [i32; 12] = [101, 219, 311, 312, 313, 319, 901, 1004, 1005, 1006, 1010, 7103];
const FOR_CLUSTER_UPDATE: [i32; 12] = [100, 102, 205, 216, 217, 318, 327, 1002, 1009, 1011, 7102, 7108];

struct SecuredNameServer {
    server: TestNameServer,
    tls: NodeTls,
    directory: TempDir,
}

impl SecuredNameServer {
    async fn start(authentication: AuthenticationMode) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let hosts = ["127.0.0.1".to_owned()];
        let tls = NodeTls::self_signed(directory.path(), &hosts, TlsMode::Enforcing, DEFAULT_NODE_NAME).unwrap();
        let controller = Some(ControllerConfig {
            directory: directory.path().join("controller"),
            address: "127.0.0.1:9876".into(),
            ..ControllerConfig::default()
        });
        let config = NamesrvConfig { authentication, tls: Some(tls.clone()), controller, ..NamesrvConfig::default() };
        Self { server: TestNameServer::start(config).await, tls, directory }
    }

    async fn node(&self) -> FrameClient {
        FrameClient::new(self.tls.connector().connect(self.server.addr).await.unwrap())
    }

    /// Connects with TLS, and without a certificate.
    async fn client(&self) -> FrameClient {
        let tls = TlsConnector::from_ca_file(&self.directory.path().join(NodeTls::CERTIFICATE_FILE)).unwrap();
        FrameClient::new(Connector::with_tls(tls).connect(self.server.addr).await.unwrap())
    }

    /// Registers a master of cluster C with the topics T and U. It stays for as long as the returned connection.
    async fn master(&self, name: &str, users: &UserTable) -> FrameClient {
        let mut broker = self.node().await;
        assert_eq!(broker.call(register(name, false, json_registration())).await.code, response::SUCCESS);
        assert_eq!(send_users(&mut broker, name, users).await, Some(users.version()));
        broker
    }

    async fn code_for(&self, user: &str, request: Command) -> i32 {
        self.client().await.call(signed(user, PASSWORD, request)).await.code
    }
}

fn users() -> UserTable {
    let mut users = UserTable::default();
    users.add_user("admin", PASSWORD, UserType::Super).unwrap();
    for name in ["nobody", "app", "viewer", "operator"] {
        users.add_user(name, PASSWORD, UserType::Normal).unwrap();
    }
    users.allow("app", "Topic:T*", &[Action::Pub]).unwrap();
    users.allow("app", "Group:my_group", &[Action::Sub]).unwrap();
    users.allow("viewer", "Cluster:C", &[Action::Get]).unwrap();
    users.allow("operator", "Cluster:C", &[Action::Update]).unwrap();
    users
}

fn signed(user: &str, password: &str, mut request: Command) -> Command {
    Credentials::new(user, password).sign(&mut request);
    request
}

fn users_request(name: &str, users: &UserTable) -> Command {
    let header = RegisterUserTable { broker_name: name.into(), broker_id: 0, version: users.version() };
    Command::request_with(request::REGISTER_USER_TABLE, &header).with_body(users.to_json())
}

/// Returns the version that the name server has afterwards.
async fn send_users(broker: &mut FrameClient, name: &str, users: &UserTable) -> Option<u64> {
    let response = broker.call(users_request(name, users)).await;
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
    response.header::<UserTableVersion>().unwrap().version
}

#[tokio::test]
async fn stranger_gets_no_permission_for_every_request_code() {
    let server = SecuredNameServer::start(Enforcing).await;
    let _master = server.master("a", &users()).await;
    for (code, _) in request::ALL {
        let mut stranger = server.server.client().await;
        for request in [Command::request(*code), signed("admin", "guessed", Command::request(*code))] {
            assert_eq!(stranger.call(request).await.code, response::NO_PERMISSION, "{code}");
        }
    }
}

#[tokio::test]
async fn every_request_code_needs_the_rights_of_its_class() {
    let server = SecuredNameServer::start(Enforcing).await;
    let _master = server.master("a", &users()).await;
    for (user, may_get, may_update) in
        [("nobody", false, false), ("viewer", true, false), ("operator", false, true), ("admin", true, true)]
    {
        let mut client = server.client().await;
        for (code, _) in request::ALL {
            let response = client.call(signed(user, PASSWORD, Command::request(*code))).await;
            let responded = response.code;
            // The controller rejects a change of its settings with the same code, as Apache's does.
            let is_denied = responded == response::NO_PERMISSION
                && response.remark.is_none_or(|remark| !remark.contains("no setting that can be changed"));
            let classes = [
                (&FOR_NODES[..], false),
                (&FOR_ANY_USER[..], true),
                (&FOR_CLUSTER_GET[..], may_get),
                (&FOR_CLUSTER_UPDATE[..], may_update),
            ];
            match classes.iter().find(|(codes, _)| codes.contains(code)) {
                Some((_, is_allowed)) => assert_eq!(!is_denied, *is_allowed, "{user} {code}"),
                None => assert_eq!(responded, response::REQUEST_CODE_NOT_SUPPORTED, "{user} {code}"),
            }
        }
    }
}

#[tokio::test]
async fn super_user_cannot_send_the_group_commands_of_nodes() {
    let server = SecuredNameServer::start(Enforcing).await;
    let _master = server.master("a", &users()).await;
    let elect = GroupCommand::Elect { version: GroupState::default().version, to: ReplicaId(1), gone: None };
    for (command, is_denied) in [(elect, true), (GroupCommand::SetMin { min: 1 }, false)] {
        let proposal = body::to_json(&GroupProposal { group: "a".into(), command });
        let request = Command::request(request::GROUP_COMMAND).with_body(proposal);
        assert_eq!(server.code_for("admin", request.clone()).await == response::NO_PERMISSION, is_denied);
        assert_ne!(server.node().await.call(request).await.code, response::NO_PERMISSION);
    }
}

#[tokio::test]
async fn route_needs_a_right_on_its_topic_unless_every_client_asks_for_it() {
    let server = SecuredNameServer::start(Enforcing).await;
    let _master = server.master("a", &users()).await;
    let missing =
        ["Tnew", "TBW102", "RMQ_SYS_TRACE_TOPIC", "C", "C_REPLY_TOPIC", "%RETRY%my_group", "%RETRY%my_group_U"];
    for (user, topics, expected) in [
        ("app", &["T"][..], response::SUCCESS),
        ("app", &missing[..], response::TOPIC_NOT_EXIST),
        ("app", &["U", "Unew", "%RETRY%other", "%DLQ%my_group"][..], response::NO_PERMISSION),
        ("nobody", &["TBW102"][..], response::TOPIC_NOT_EXIST),
    ] {
        for topic in topics {
            assert_eq!(server.code_for(user, route_of(topic)).await, expected, "{user} {topic}");
        }
    }
}

#[tokio::test]
async fn list_has_only_the_topics_that_the_user_has_a_right_on() {
    let server = SecuredNameServer::start(Enforcing).await;
    let _master = server.master("a", &users()).await;
    for (user, expected) in [("nobody", ""), ("app", "T"), ("viewer", "T U")] {
        let request = signed(user, PASSWORD, Command::request(request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER));
        let list: TopicList = body::from_json("list", &server.client().await.call(request).await.body).unwrap();
        assert_eq!(list.topic_list.join(" "), expected);
    }
}

#[tokio::test]
async fn client_is_told_to_retry_while_no_broker_has_registered_its_users() {
    let server = SecuredNameServer::start(Enforcing).await;
    assert_eq!(server.code_for("app", route_of("T")).await, response::SERVICE_NOT_AVAILABLE);
    let master = server.master("a", &users()).await;
    assert_eq!(server.code_for("app", route_of("T")).await, response::SUCCESS);
    drop(master);
    let is_dropped = async || equal(server.code_for("app", route_of("T")).await, response::SERVICE_NOT_AVAILABLE);
    eventually("the table leaves with its broker", is_dropped).await;
}

#[tokio::test]
async fn revoked_user_is_rejected_on_its_open_connection() {
    let server = SecuredNameServer::start(Enforcing).await;
    let mut users = users();
    let mut master = server.master("a", &users).await;
    let mut client = server.client().await;
    assert_eq!(client.call(signed("app", PASSWORD, route_of("T"))).await.code, response::SUCCESS);
    users.delete_user("app").unwrap();
    send_users(&mut master, "a", &users).await;
    assert_eq!(client.call(signed("app", PASSWORD, route_of("T"))).await.code, response::NO_PERMISSION);
}

#[tokio::test]
async fn slave_does_not_replace_the_table_of_its_master() {
    let server = SecuredNameServer::start(Enforcing).await;
    let _master = server.master("a", &users()).await;
    let mut slave = server.node().await;
    let fields = [("brokerName", "a"), ("brokerAddr", "10.0.0.2:1"), ("clusterName", "C"), ("brokerId", "1")];
    assert_eq!(slave.call(with_fields(request::REGISTER_BROKER, &fields)).await.code, response::SUCCESS);
    assert_eq!(send_users(&mut slave, "a", &UserTable::default()).await, Some(users().version()));
}

#[tokio::test]
async fn namesake_in_another_table_does_not_lend_its_rights() {
    let server = SecuredNameServer::start(Enforcing).await;
    let mut others = UserTable::default();
    others.add_user("nobody", "another password", UserType::Super).unwrap();
    let _masters = [server.master("a", &users()).await, server.master("bb", &others).await];
    assert_eq!(server.code_for("nobody", route_of("T")).await, response::NO_PERMISSION);
    let namesake = signed("nobody", "another password", route_of("T"));
    assert_eq!(server.client().await.call(namesake).await.code, response::SUCCESS);
}

#[tokio::test]
async fn permissive_mode_counts_unsigned_requests_but_takes_users_only_from_nodes() {
    let server = SecuredNameServer::start(Permissive).await;
    let mut stranger = server.client().await;
    assert_eq!(stranger.call(register("a", false, json_registration())).await.code, response::SUCCESS);
    assert_eq!(stranger.call(users_request("a", &users())).await.code, response::NO_PERMISSION);
    assert_eq!(server.code_for("app", route_of("U")).await, response::SUCCESS, "nothing can be verified yet");
    let _master = server.master("bb", &users()).await;
    assert_eq!(server.code_for("app", route_of("U")).await, response::NO_PERMISSION);
    let settings = server.node().await.call(Command::request(request::GET_NAMESRV_CONFIG)).await.body;
    assert!(String::from_utf8_lossy(&settings).contains("unauthenticatedRequests=2\n"));
}

#[tokio::test]
async fn connection_is_closed_after_too_many_failures() {
    let server = SecuredNameServer::start(Enforcing).await;
    let mut stranger = server.client().await;
    for _ in 0..MAX_FAILURES_PER_CONNECTION {
        assert_eq!(stranger.call(route_of("T")).await.code, response::NO_PERMISSION);
    }
    let (_, frame) = stranger.frame(route_of("T"));
    let _ = stranger.try_write(&frame).await;
    assert!(stranger.read().await.is_none());
}

#[tokio::test]
async fn anonymous_connection_cannot_send_a_large_frame() {
    let server = SecuredNameServer::start(Enforcing).await;
    let mut stranger = server.client().await;
    let (_, frame) = stranger.frame(route_of("T").with_body(vec![0; 1 << 20]));
    let _ = stranger.try_write(&frame).await;
    assert!(stranger.read().await.is_none());
}
