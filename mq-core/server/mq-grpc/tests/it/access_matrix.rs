//! Every call of the protocol as every kind of caller: at a broker, through a follower, and at a name server.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mq_auth::{Credentials, UserTable, UserType};
use mq_grpc_api::Channel;
use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::{self, ClientType, Code, pull_message_response, receive_message_response};
use mq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo, UserInfo};
use tonic::Status;

use crate::fixture::{Client, consumer_settings, producer_settings, resource};
use crate::security::{Certificate, SECRET, serve_once};
use crate::send::message;

const PROTOCOL: &str = include_str!("../../../../common/mq-grpc-api/proto/apache/rocketmq/v2/service.proto");
const TOPIC: &str = "orders";
const GROUP: &str = "packers";
/// It is well-formed, and has expired.
const HANDLE: &str = "0 0 1 0 0 broker-a 0 0 0";
const ACTIONS: [&str; 7] = ["Pub", "Sub", "Get", "List", "Create", "Update", "Delete"];

/// A resource, and the actions of which a call needs one.
type Right = (&'static str, &'static [&'static str]);

const ANY_USER: &[Right] = &[];
const ROUTE: &[Right] = &[("Topic:orders", &["Pub", "Sub", "Get"])];
const PUBLISH: &[Right] = &[("Topic:orders", &["Pub"])];
const JOIN: &[Right] = &[("Group:packers", &["Sub"])];
const CONSUME: &[Right] = &[("Group:packers", &["Sub"]), ("Topic:orders", &["Sub"])];

/// The status in the response, or gRPC's own.
type Reply = Result<v2::Status, Status>;

struct Call {
    name: &'static str,
    needs: &'static [Right],
    make: fn(Client) -> BoxFuture<'static, Reply>,
}

/// The request has the given fields, and defaults in the others.
macro_rules! unary {
    ($name:literal, $needs:expr, $method:ident, $request:ident { $($field:ident: $value:expr),* }) => {
        Call {
            name: $name,
            needs: $needs,
            make: |mut client| {
                #[allow(clippy::needless_update, reason = "some requests have no other field")]
                let request = v2::$request { $($field: $value,)* ..v2::$request::default() };
                Box::pin(async move { client.$method(request).await.map(|response| response.into_inner().status.unwrap()) })
            },
        }
    };
}

#[rustfmt::skip]
fn calls() -> Vec<Call> {
    let consumer = |client| -> BoxFuture<'static, Reply> {
        Box::pin(sync_settings(client, consumer_settings(ClientType::SimpleConsumer, GROUP, TOPIC)))
    };
    vec![
        unary!("QueryRoute", ROUTE, query_route, QueryRouteRequest { topic: resource(TOPIC) }),
        unary!("Heartbeat", ANY_USER, heartbeat, HeartbeatRequest { client_type: ClientType::Producer.into() }),
        unary!("Heartbeat", JOIN, heartbeat, HeartbeatRequest { client_type: ClientType::PushConsumer.into(), group: resource(GROUP) }),
        unary!("NotifyClientTermination", ANY_USER, notify_client_termination, NotifyClientTerminationRequest { group: resource(GROUP) }),
        unary!("SendMessage", PUBLISH, send_message, SendMessageRequest { messages: vec![message(TOPIC, "A", |_| {})] }),
        unary!("RecallMessage", PUBLISH, recall_message, RecallMessageRequest { topic: resource(TOPIC) }),
        unary!("EndTransaction", PUBLISH, end_transaction, EndTransactionRequest {
            topic: resource(TOPIC), message_id: "A".into(), transaction_id: "A.9.0.broker-a".into()
        }),
        unary!("QueryAssignment", CONSUME, query_assignment, QueryAssignmentRequest { topic: resource(TOPIC), group: resource(GROUP) }),
        unary!("AckMessage", CONSUME, ack_message, AckMessageRequest {
            topic: resource(TOPIC), group: resource(GROUP),
            entries: vec![v2::AckMessageEntry { receipt_handle: HANDLE.into(), ..v2::AckMessageEntry::default() }]
        }),
        unary!("ChangeInvisibleDuration", CONSUME, change_invisible_duration, ChangeInvisibleDurationRequest {
            topic: resource(TOPIC), group: resource(GROUP), receipt_handle: HANDLE.into(),
            invisible_duration: Some(to_proto_duration(Duration::ZERO))
        }),
        unary!("ForwardMessageToDeadLetterQueue", CONSUME, forward_message_to_dead_letter_queue, ForwardMessageToDeadLetterQueueRequest {
            topic: resource(TOPIC), group: resource(GROUP), receipt_handle: HANDLE.into()
        }),
        unary!("SyncLiteSubscription", CONSUME, sync_lite_subscription, SyncLiteSubscriptionRequest {
            topic: resource(TOPIC), group: resource(GROUP)
        }),
        Call { name: "ReceiveMessage", needs: CONSUME, make: |client| Box::pin(receive(client)) },
        Call { name: "Telemetry", needs: CONSUME, make: consumer },
        // A producer's topics are judged at each check, because clients keep every topic that they have tried.
        Call { name: "Telemetry", needs: ANY_USER, make: |client| Box::pin(sync_settings(client, producer_settings(&[TOPIC]))) },
        // These are not served.
        Call { name: "PullMessage", needs: ANY_USER, make: |client| Box::pin(pull(client)) },
        unary!("UpdateOffset", ANY_USER, update_offset, UpdateOffsetRequest { group: resource(GROUP) }),
        unary!("GetOffset", ANY_USER, get_offset, GetOffsetRequest { group: resource(GROUP) }),
        unary!("QueryOffset", ANY_USER, query_offset, QueryOffsetRequest { message_queue: queue() }),
    ]
}

fn queue() -> Option<v2::MessageQueue> {
    Some(v2::MessageQueue { topic: resource(TOPIC), ..v2::MessageQueue::default() })
}

async fn receive(mut client: Client) -> Reply {
    let request = v2::ReceiveMessageRequest {
        group: resource(GROUP),
        message_queue: queue(),
        batch_size: 1,
        invisible_duration: Some(to_proto_duration(Duration::from_secs(60))),
        long_polling_timeout: Some(to_proto_duration(Duration::ZERO)),
        ..v2::ReceiveMessageRequest::default()
    };
    let mut responses = client.receive_message(request).await?.into_inner();
    match responses.message().await?.unwrap().content {
        Some(receive_message_response::Content::Status(status)) => Ok(status),
        other => panic!("the status comes first, not {other:?}"),
    }
}

async fn pull(mut client: Client) -> Reply {
    let mut responses = client.pull_message(v2::PullMessageRequest::default()).await?.into_inner();
    match responses.message().await?.unwrap().content {
        Some(pull_message_response::Content::Status(status)) => Ok(status),
        other => panic!("the status comes first, not {other:?}"),
    }
}

async fn sync_settings(mut client: Client, settings: v2::Settings) -> Reply {
    let mut stream = client.try_open_stream().await?;
    stream.sync_settings(settings).await?;
    Ok(v2::Status { code: Code::Ok.into(), message: String::new() })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Unauthenticated,
    Denied,
    /// The call has passed the access list. It may have failed for another reason.
    Admitted,
}

fn outcome(reply: &Reply) -> Outcome {
    match reply {
        Ok(status) => match status.code() {
            Code::Unauthorized => Outcome::Unauthenticated,
            Code::Forbidden if status.message.contains("mq acl allow") => Outcome::Denied,
            Code::InternalServerError => panic!("the broker has failed: {status:?}"),
            _ => Outcome::Admitted,
        },
        Err(status) => match status.code() {
            tonic::Code::Unauthenticated => Outcome::Unauthenticated,
            tonic::Code::PermissionDenied => Outcome::Denied,
            tonic::Code::Unimplemented => Outcome::Admitted,
            _ => panic!("the call has failed: {status}"),
        },
    }
}

/// How a user's list has one of the rights that a call needs. It has the others exactly.
#[derive(Clone, Copy, Debug)]
enum Grant {
    Exact,
    DefaultOnly,
    OtherActions,
    NeighbourPrefix,
    DenyOverAllow,
    OtherAddress,
}

const GRANTS: [(Grant, Outcome); 6] = [
    (Grant::Exact, Outcome::Admitted),
    (Grant::DefaultOnly, Outcome::Admitted),
    (Grant::OtherActions, Outcome::Denied),
    (Grant::NeighbourPrefix, Outcome::Denied),
    (Grant::DenyOverAllow, Outcome::Denied),
    (Grant::OtherAddress, Outcome::Denied),
];

fn policy(grant: Grant, (resource, sufficient): Right) -> PolicyInfo {
    let entry = |resource: &str, actions: &[&str], decision: &str| PolicyEntryInfo {
        resource: resource.into(),
        actions: actions.iter().map(|action| (*action).to_owned()).collect(),
        source_ips: Vec::new(),
        decision: decision.into(),
    };
    let exact = entry(resource, &sufficient[..1], "Allow");
    let others: Vec<&str> = ACTIONS.into_iter().filter(|action| !sufficient.contains(action)).collect();
    let entries = match grant {
        Grant::Exact | Grant::DefaultOnly => vec![exact],
        Grant::OtherActions => vec![entry(resource, &others, "Allow")],
        Grant::NeighbourPrefix => vec![entry(&format!("{resource}-*"), &ACTIONS, "Allow")],
        Grant::DenyOverAllow => {
            vec![entry(&format!("{resource}*"), &ACTIONS, "Allow"), entry(resource, sufficient, "Deny")]
        }
        Grant::OtherAddress => vec![PolicyEntryInfo { source_ips: vec!["192.0.2.0/24".into()], ..exact }],
    };
    PolicyInfo { policy_type: matches!(grant, Grant::DefaultOnly).then(|| "Default".into()), entries }
}

struct Cell {
    /// The index in [`calls`].
    call: usize,
    /// The user's name and secret.
    signer: Option<(String, &'static str)>,
    expected: Outcome,
}

impl Cell {
    async fn reply(&self, channel: &Channel) -> Reply {
        let mut channel = channel.with_client_id(&format!("client-{}", self.call)).unwrap();
        if let Some((name, secret)) = &self.signer {
            channel = channel.with_credentials(Credentials::new(name.as_str(), *secret));
        }
        let make = calls()[self.call].make;
        make(Client::new(channel)).await
    }
}

/// Returns the cells, and the users that they need. The failures stay below the limits of one address.
fn matrix() -> (Vec<Cell>, UserTable) {
    let mut users = UserTable::default();
    let mut cells = Vec::new();
    for (call, Call { needs, .. }) in calls().into_iter().enumerate() {
        let name = |kind: &str| format!("{kind}-{call}");
        for (kind, user_type) in
            [("super", UserType::Super), ("disabled", UserType::Super), ("listless", UserType::Normal)]
        {
            users.add_user(&name(kind), SECRET, user_type).unwrap();
        }
        let disabled =
            UserInfo { username: name("disabled"), user_status: Some("disable".into()), ..UserInfo::default() };
        users.update_user(&disabled).unwrap();
        cells.push(Cell { call, signer: None, expected: Outcome::Unauthenticated });
        let mut add =
            |user: String, secret, expected| cells.push(Cell { call, signer: Some((user, secret)), expected });
        add(name("unknown"), SECRET, Outcome::Unauthenticated);
        add(name("super"), "wrong", Outcome::Unauthenticated);
        add(name("disabled"), SECRET, Outcome::Unauthenticated);
        add(name("super"), SECRET, Outcome::Admitted);
        add(name("listless"), SECRET, if needs.is_empty() { Outcome::Admitted } else { Outcome::Denied });
        for varied in 0..needs.len() {
            for (grant, expected) in GRANTS {
                let user = name(&format!("{grant:?}-{varied}"));
                let granted = |(index, right): (usize, &Right)| {
                    policy(if index == varied { grant } else { Grant::Exact }, *right)
                };
                let policies = needs.iter().enumerate().map(granted).collect();
                users.add_user(&user, SECRET, UserType::Normal).unwrap();
                users.put_acl(&AclInfo { subject: format!("User:{user}"), policies }).unwrap();
                add(user, SECRET, expected);
            }
        }
    }
    (cells, users)
}

async fn assert_cells(certificate: &Certificate, address: &str, cells: &[Cell]) {
    let mut wrong = Vec::new();
    for cell in cells {
        let reply = cell.reply(&certificate.channel(address).await).await;
        if outcome(&reply) != cell.expected {
            wrong.push(format!(
                "{} as {:?} must be {:?}: {reply:?}",
                calls()[cell.call].name,
                cell.signer,
                cell.expected
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn matrix_has_every_call_of_the_protocol() {
    let calls = calls();
    for name in PROTOCOL.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next()) {
        assert!(calls.iter().any(|call| call.name == name), "{name} needs a row");
    }
}

#[tokio::test]
async fn broker_judges_each_call_by_its_user() {
    let (cells, users) = matrix();
    let certificate = Certificate::new();
    let (cluster, _) = certificate.start_broker(&users).await;
    assert_cells(&certificate, &cluster.address, &cells).await;
}

#[tokio::test]
async fn follower_gives_a_call_the_rights_of_its_user_and_not_its_own() {
    let (cells, users) = matrix();
    let certificate = Certificate::new();
    let group = certificate.start_group(&users).await;
    assert_cells(&certificate, &group.slaves[0].address, &cells).await;
}

#[tokio::test]
async fn name_server_serves_no_call_to_anybody() {
    let certificate = Certificate::new();
    let handler = mq_grpc::name_server_handler(certificate.security.tls.clone());
    for cell in matrix().0 {
        let address = serve_once(handler.clone(), "127.0.0.1:1".parse().unwrap()).await;
        let status = cell.reply(&certificate.channel(&address).await).await.unwrap_err();
        assert!(status.message().starts_with("this is a name server"), "{status}");
    }
}
