//! Every request code as every kind of caller, in both header formats: at a broker, through a follower, and at a name
//! server with its controller. The port for slaves has no request codes, and only tells nodes from other peers:
//! `replication/security.rs` and `group/migration.rs` test that.

mod callers;
mod samples;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use mq_auth::{AuthenticationError, AuthenticationMode, Credentials, FailureCause};
use mq_broker::{Security, edit_user_table, requirement_of_request};
use mq_net::{Connector, TlsMode};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::frame::HeaderFormat;
use mq_protocol::header::SendMessageResponse;
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::rejections::RejectionCause;
use mq_test_support::{FrameClient, eventually, matching};
use tokio::net::TcpSocket;
use tokio::task::JoinSet;

use self::callers::{Caller, Matrix};
use self::samples::{Needs, Sample};
use crate::access::{heartbeat, signed};
use crate::group::access::start_with_users;
use crate::harness::{BrokerEnv, SendBuilder, commit_offset};
use crate::node_certificates::NodeCertificates;

/// Callers wait for the same commits, and their connections stay far below the limit of open files.
const MAX_CONCURRENT_CALLERS: usize = 8;

static BROKER_MATRIX: LazyLock<Matrix> = LazyLock::new(|| Matrix::new(samples::BROKER));

/// The code, the fields and the body of a request that a node sends for the test.
type Step = (i32, &'static str, &'static str);

#[rustfmt::skip]
const BROKER_SETUP: &[Step] = &[
    (request::UPDATE_AND_CREATE_TOPIC, "topic=orders&readQueueNums=4&writeQueueNums=4&perm=6", ""),
    (request::UPDATE_AND_CREATE_TOPIC, "topic=obsolete&readQueueNums=1&writeQueueNums=1&perm=6", ""),
    (request::UPDATE_AND_CREATE_TOPIC, "topic=chats&readQueueNums=1&writeQueueNums=1&perm=6&attributes=+message.type=LITE", ""),
    (request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, "", r#"{"groupName":"packers"}"#),
    (request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, "", r#"{"groupName":"spare"}"#),
    (request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, "", r#"{"groupName":"obsolete"}"#),
    (request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, "", r#"{"groupName":"lite","attributes":{"+lite.bind.topic":"chats"}}"#),
];

const LOCK: &str =
    r#"{"clientId":"observer","consumerGroup":"packers","mqSet":[{"topic":"orders","brokerName":"broker-a"}]}"#;

/// The responses to these requests show what the samples change.
#[rustfmt::skip]
const BROKER_STATE: &[Step] = &[
    (request::GET_ALL_TOPIC_CONFIG, "", ""),
    (request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, "", ""),
    (request::GET_ALL_MESSAGE_REQUEST_MODE, "", ""),
    (request::GET_BROKER_CONFIG, "", ""),
    (request::LIST_USER_DETAILS, "", ""),
    (request::GET_MAX_OFFSET, "topic=orders&queueId=0", ""),
    (request::GET_MAX_OFFSET, "topic=%RETRY%packers&queueId=0", ""),
    (request::QUERY_CONSUMER_OFFSET, "consumerGroup=packers&topic=orders&queueId=0&setZeroIfNotFound=false", ""),
    (request::QUERY_TOPICS_BY_CONSUMER, "group=spare", ""),
    (request::GET_CONSUMER_LIST_BY_GROUP, "consumerGroup=packers", ""),
    (request::LOCK_BATCH_MQ, "", LOCK),
    (request::UNLOCK_BATCH_MQ, "", LOCK),
];

const NAME_SERVER_STATE: &[Step] = &[
    (request::GET_KVLIST_BY_NAMESPACE, "namespace=n", ""),
    (request::GET_NAMESRV_CONFIG, "", ""),
    (request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, "", ""),
    (request::GET_BROKER_MEMBER_GROUP, "clusterName=DefaultCluster&brokerName=spare", ""),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Unauthenticated,
    Denied,
    Unsupported,
    /// The request has passed authorization. It may have failed for another reason.
    Admitted,
    /// No cell expects this: the response says nothing about the caller's rights.
    Inconclusive,
    /// No cell expects this.
    RejectedWithData,
}

/// `NO_PERMISSION` has many reasons, so the remark decides.
fn outcome((_, needs, fields, body): Sample, response: &Command) -> Outcome {
    let remark = response.remark.as_deref().unwrap_or_default();
    let says = |error: AuthenticationError| remark == error.to_string();
    let is_unsigned = RejectionCause::decode(&response.ext) == Some(RejectionCause::Unsigned);
    let has_any = |parts: [&str; 2]| parts.iter().any(|part| remark.contains(part));
    let is_denial = (remark.starts_with("user ") && has_any([" may not ", " lacks the right "]))
        || has_any(["only nodes may send", "is for nodes only"]);
    let is_malformed = has_any(["the header", "the body is not"]) && (needs, fields, body) != (Needs::Node, "", "");
    let rejection = match response.code {
        response::REQUEST_CODE_NOT_SUPPORTED if needs == Needs::Unsupported => Outcome::Unsupported,
        response::NO_PERMISSION if is_denial => Outcome::Denied,
        response::NO_PERMISSION if is_unsigned || says(AuthenticationError::Failed(FailureCause::UnknownUser)) => {
            Outcome::Unauthenticated
        }
        _ if is_malformed || says(AuthenticationError::Throttled) => return Outcome::Inconclusive,
        _ => return Outcome::Admitted,
    };
    // Every response to a send has the first two fields, which are constant.
    let has_fields =
        response.ext.iter().any(|(name, _)| !["MSG_REGION", "TRACE_ON", "checkbackCause"].contains(&&**name));
    if has_fields || !response.body.is_empty() { Outcome::RejectedWithData } else { rejection }
}

#[derive(Clone)]
struct Server {
    address: SocketAddr,
    as_node: Connector,
    /// The values of the samples' variables.
    variables: BTreeMap<&'static str, String>,
}

impl Server {
    fn new(address: SocketAddr, security: &Security) -> Self {
        Self { address, as_node: security.connector(), variables: BTreeMap::new() }
    }

    /// Every connection of a client has its own loopback address, so that the failure limiter throttles none.
    async fn connect(&self, caller: &Caller) -> FrameClient {
        static NEXT_ADDRESS: AtomicU32 = AtomicU32::new(Ipv4Addr::new(127, 1, 0, 1).to_bits());
        if *caller == Caller::Node {
            return FrameClient::new(Box::pin(self.as_node.connect(self.address)).await.unwrap());
        }
        let source = Ipv4Addr::from_bits(NEXT_ADDRESS.fetch_add(1, Ordering::Relaxed));
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind((source, 0).into()).unwrap();
        FrameClient::new(socket.connect(self.address).await.unwrap())
    }

    fn request(&self, caller: &Caller, (code, fields, body): Step) -> Command {
        let message = self.variables.get("$message").map_or("", String::as_str);
        let mut request = Command::request(code).with_body(body.replace("$message", message));
        for (name, value) in fields.split('&').filter_map(|field| field.split_once('=')) {
            let value = match (caller, value) {
                (Caller::User(user, _), "$user") => user.as_str(),
                _ => self.variables.get(value).map_or(value, String::as_str),
            };
            request.ext.push(name, value.to_owned());
        }
        if let Caller::User(user, password) = caller {
            Credentials::new(user.as_str(), *password).sign(&mut request);
        }
        request
    }

    /// Runs the steps as a node, and returns the fields and the body of each response.
    async fn run(&self, steps: &[Step]) -> Vec<String> {
        let mut node = self.connect(&Caller::Node).await;
        let mut responses = Vec::new();
        for step in steps {
            let Command { ext, body, .. } = call_ok(&mut node, self.request(&Caller::Node, *step)).await;
            responses.push(format!("{step:?}: {ext:?} {}", String::from_utf8_lossy(&body)));
        }
        responses
    }

    /// Waits until the server has the users, and this request of a Super user succeeds.
    async fn wait_for(&self, request: Command) {
        eventually("the server serves a user", async || {
            let mut client = self.connect(&Caller::Unsigned).await;
            matching(client.call(signed("super", request.clone())).await, |reply| reply.code == response::SUCCESS)
        })
        .await;
    }

    /// Creates what the samples name: topics, groups, a message, a half message, an offset and a consumer.
    async fn prepare_broker(&mut self) {
        self.wait_for(Command::request(request::GET_BROKER_CONFIG)).await;
        self.run(BROKER_SETUP).await;
        let mut member = self.connect(&Caller::Node).await;
        for (variable, send) in
            [("$half", SendBuilder::to("orders").half("key")), ("$message", SendBuilder::to("orders"))]
        {
            let receipt: SendMessageResponse = call_ok(&mut member, send.command()).await.header().unwrap();
            let (_, offset) = parse_offset_id(&receipt.msg_id).unwrap();
            self.variables.insert(variable, offset.0.to_string());
            // The id of the last send stays.
            self.variables.insert("$id", receipt.msg_id.to_string());
        }
        call_ok(&mut member, commit_offset("packers", "orders", 0, 0)).await;
        call_ok(&mut member, heartbeat("member", "packers")).await;
        // The broker passes some requests on to the consumer, and waits for its response.
        tokio::spawn(async move {
            while let Some(request) = member.read().await {
                if !request.is_oneway() {
                    member.respond(request.response(response::SUCCESS)).await;
                }
            }
        });
    }

    /// Describes each cell of one caller that gets another outcome than the expected one.
    async fn mismatches(self, caller: Caller, cells: Vec<(Sample, Outcome)>) -> Vec<String> {
        let mut mismatches = Vec::new();
        let mut client = self.connect(&caller).await;
        for (sample, expected) in cells {
            let (code, _, fields, body) = sample;
            for format in [HeaderFormat::Json, HeaderFormat::Binary] {
                if expected == Outcome::Unauthenticated {
                    client = self.connect(&caller).await;
                }
                client.format = format;
                let response = client.call(self.request(&caller, (code, fields, body))).await;
                let got = outcome(sample, &response);
                if got != expected {
                    let cell = format!("{} {fields} {body} in {format:?} as {caller:?}", request::name(code).unwrap());
                    let Command { code, remark, .. } = response;
                    mismatches.push(format!("{cell}: expected {expected:?}, got {got:?} ({code}, {remark:?})"));
                }
            }
        }
        mismatches
    }

    /// Checks the cells that expect an admission, or all the others.
    async fn assert_cells(&self, matrix: &Matrix, is_admitted: bool) {
        let mut callers: JoinSet<Vec<String>> = JoinSet::new();
        let mut mismatches = Vec::new();
        for (caller, cells) in &matrix.cells {
            let mut cells = cells.clone();
            cells.retain(|(_, expected)| (*expected == Outcome::Admitted) == is_admitted);
            if callers.len() == MAX_CONCURRENT_CALLERS {
                mismatches.extend(callers.join_next().await.unwrap().unwrap());
            }
            if !cells.is_empty() {
                callers.spawn(self.clone().mismatches(caller.clone(), cells));
            }
        }
        mismatches.extend(callers.join_all().await.into_iter().flatten());
        assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    }

    /// Checks that the rejected cells leave the broker's state as it is. The admitted cells come last, because they change it.
    async fn assert_broker_matrix(&self) {
        let before = self.run(BROKER_STATE).await;
        self.assert_cells(&BROKER_MATRIX, false).await;
        for (before, after) in before.iter().zip(&self.run(BROKER_STATE).await) {
            assert_eq!(before, after, "a rejected request has had an effect");
        }
        self.assert_cells(&BROKER_MATRIX, true).await;
        assert_ne!(before[0], self.run(&BROKER_STATE[..1]).await[0], "the admitted requests have had no effect");
    }
}

async fn call_ok(client: &mut FrameClient, request: Command) -> Command {
    let response = eventually("the service is available", async || {
        matching(client.call(request.clone()).await, |reply| reply.code != response::SERVICE_NOT_AVAILABLE)
    })
    .await;
    assert_eq!(response.code, response::SUCCESS, "request {}: {:?}", request.code, response.remark);
    response
}

fn enforcing(certificates: &NodeCertificates) -> Security {
    certificates.security(AuthenticationMode::Enforcing, TlsMode::Enforcing)
}

#[test]
fn every_request_code_has_a_sample_or_is_listed_as_unsupported() {
    for (code, name) in request::ALL {
        let has_sample = samples::BROKER.iter().chain(samples::NAME_SERVER).any(|sample| sample.0 == *code);
        assert_ne!(
            has_sample,
            samples::UNSUPPORTED.contains(code),
            "{name} must be in samples.rs in one of these ways"
        );
    }
}

#[test]
fn broker_has_a_requirement_for_exactly_the_codes_of_its_samples() {
    for (code, name) in request::ALL {
        let has_sample = samples::BROKER.iter().any(|sample| sample.0 == *code && sample.1 != Needs::Unsupported);
        assert_eq!(has_sample, requirement_of_request(*code).is_some(), "{name}");
    }
}

#[tokio::test]
async fn broker_judges_each_request_by_its_caller() {
    let certificates = NodeCertificates::generate();
    let security = enforcing(&certificates);
    let env = BrokerEnv::new();
    edit_user_table(env.directory.path(), |users| users.import(&BROKER_MATRIX.users)).unwrap();
    let broker = env.start_with(|config| config.security = security.clone()).await;
    let mut server = Server::new(broker.address, &security);
    Box::pin(server.prepare_broker()).await;
    Box::pin(server.assert_broker_matrix()).await;
}

#[tokio::test]
async fn follower_gives_each_request_the_rights_of_its_caller() {
    let certificates = NodeCertificates::generate();
    let group = Box::pin(start_with_users(&certificates, &BROKER_MATRIX.users)).await;
    let follower = (group.in_sync(3).await + 1) % 3;
    let mut server = Server::new(group.address(follower), &enforcing(&certificates));
    Box::pin(server.prepare_broker()).await;
    Box::pin(server.assert_broker_matrix()).await;
}

#[tokio::test]
async fn name_server_judges_each_request_by_its_caller() {
    let matrix = Matrix::new(samples::NAME_SERVER);
    let certificates = NodeCertificates::generate();
    let security = enforcing(&certificates);
    let group = Box::pin(start_with_users(&certificates, &matrix.users)).await;
    let master = Server::new(group.address(group.in_sync(3).await), &security);
    Box::pin(master.run(&BROKER_SETUP[..1])).await;
    let server = Server::new(group.name_server(), &security);
    let route = server.request(&Caller::Unsigned, (request::GET_ROUTEINFO_BY_TOPIC, "topic=orders", ""));
    Box::pin(server.wait_for(route)).await;
    Box::pin(server.run(&[(request::PUT_KV_CONFIG, "namespace=n&key=k&value=v", "")])).await;
    let state = async || (Box::pin(server.run(NAME_SERVER_STATE)).await, group.state().await);
    let before = state().await;
    Box::pin(server.assert_cells(&matrix, false)).await;
    assert_eq!(state().await, before, "a rejected request has had an effect");
    Box::pin(server.assert_cells(&matrix, true)).await;
    assert_ne!(state().await, before, "the admitted requests have had no effect");
}
