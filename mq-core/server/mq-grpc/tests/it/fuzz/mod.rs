//! Sends seeded mutations of every request to a running broker. It must not panic, must blame the client for each
//! request that it rejects, and must serve afterwards.

#[allow(dead_code, reason = "only the mutations of bytes are used")]
#[path = "../../../../../testing/fuzz/seeds.rs"]
mod byte_mutation;
mod mutation;
mod requests;

use std::cell::Cell;
use std::panic;
use std::time::Duration;

use bytes::BufMut;
use mq_grpc_api::Channel;
use mq_grpc_api::v2::messaging_service_server::SERVICE_NAME;
use mq_grpc_api::v2::{self, Code};
use mq_test_support::{CaseSampling, TIMEOUT, case_seed, test_seed};
use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Request, Status};

use self::mutation::{FieldPath, Schema, mutate_field};
use self::requests::{MIXED_TOPIC, ValidRequests};
use crate::consumer::TOPIC;
use crate::fixture::Cluster;

const CLIENT_ID: &str = "fuzzer";
/// A round mutates each field of each request. A sample runs one round.
const ROUNDS: usize = 32;
/// So many requests of each call get damaged bytes in a round.
const DAMAGED_REQUESTS: usize = 4;
/// Handles and ids have many parts, so a round forges each so often.
const FORGERIES: usize = 8;

thread_local! {
    /// The broker's tasks run on the test's thread, and it catches their panics.
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Each kind of group has receipt handles of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GroupKind {
    Concurrent,
    Orderly,
    Lite,
}

#[tokio::test]
async fn broker_survives_mutated_requests_of_a_concurrent_group() {
    Box::pin(fuzz(GroupKind::Concurrent)).await;
}

#[tokio::test]
async fn broker_survives_mutated_requests_of_an_orderly_group() {
    Box::pin(fuzz(GroupKind::Orderly)).await;
}

#[tokio::test]
async fn broker_survives_mutated_requests_of_a_lite_group() {
    Box::pin(fuzz(GroupKind::Lite)).await;
}

async fn fuzz(kind: GroupKind) {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        HAS_PANICKED.set(true);
        print(info);
    }));
    let cluster = Cluster::start_with(|config| {
        // A mutated receive may ask for any wait.
        config.max_poll = Duration::from_millis(1);
        config.recall = true;
    })
    .await;
    cluster.create_topic(TOPIC, 4, if kind == GroupKind::Lite { "LITE" } else { "MIXED" }).await;
    cluster.create_topic(MIXED_TOPIC, 4, "MIXED").await;
    let channel = cluster.channel().await.with_client_id(CLIENT_ID).unwrap();
    let schema = Schema::read();
    for round in CaseSampling::from_env().one_in(ROUNDS, 0..ROUNDS as u64) {
        let mut rng = StdRng::seed_from_u64(case_seed(round * 3 + kind as u64));
        let valid = ValidRequests::gather(&cluster, kind, &format!("group-{round}")).await;
        for method in &schema.methods {
            let name = method.name();
            for request in cases(&mut rng, valid.of(name), &schema.paths(method.input_type())) {
                let shown = request[..request.len().min(400)].escape_ascii().to_string();
                let outcome = timeout(TIMEOUT, call(&channel, name, request)).await;
                let is_correct = outcome.as_ref().is_ok_and(|outcome| is_correct(name, outcome));
                assert!(
                    is_correct && !HAS_PANICKED.get(),
                    "TEST_SEED={}, round {round}: {name} of {shown} got {outcome:?}",
                    test_seed()
                );
            }
        }
    }
    ValidRequests::gather(&cluster, kind, "last").await;
    assert!(!HAS_PANICKED.get(), "a task of the broker has panicked");
}

/// Returns the requests of one call in one round. The valid ones come last, because they use up their handles.
fn cases(rng: &mut StdRng, valid: &[Vec<u8>], paths: &[FieldPath<'_>]) -> Vec<Vec<u8>> {
    let mut cases = Vec::new();
    for path in paths {
        let has_parts = matches!(path[path.len() - 1].name(), "receipt_handle" | "transaction_id") && path.len() <= 2;
        for _ in 0..if has_parts { FORGERIES } else { 1 } {
            let request = &valid[rng.random_range(0..valid.len())];
            cases.push(mutate_field(rng, request, path));
        }
    }
    for _ in 0..DAMAGED_REQUESTS {
        let [request, other] = [(); 2].map(|()| &valid[rng.random_range(0..valid.len())]);
        cases.push(byte_mutation::mutate(rng, request, other));
    }
    let garbage_bytes = rng.random_range(0..64_usize);
    cases.push((0..garbage_bytes).map(|_| rng.random::<u8>()).collect());
    cases.extend_from_slice(valid);
    cases
}

/// Makes a call of any kind with these bytes as its only request. Returns the statuses of its responses.
async fn call(channel: &Channel, name: &str, request: Vec<u8>) -> Result<Vec<v2::Status>, Status> {
    let mut client = Grpc::new(channel.clone());
    client.ready().await.expect("the connection stays open");
    let path = format!("/{SERVICE_NAME}/{name}").parse().unwrap();
    let request = Request::new(futures_util::stream::iter([request]));
    let mut responses = client.streaming(request, path, StatusCodec).await?.into_inner();
    let mut statuses = Vec::new();
    while let Some(status) = responses.message().await? {
        statuses.extend(status);
    }
    Ok(statuses)
}

fn is_correct(name: &str, outcome: &Result<Vec<v2::Status>, Status>) -> bool {
    // The official clients do not know PRECONDITION_FAILED.
    let blames_no_server = |status: &v2::Status| {
        (Code::Ok..Code::InternalError).contains(&status.code())
            && status.code() != Code::PreconditionFailed
            && !status.message.is_empty()
    };
    match outcome {
        // Only settings get a response on the telemetry stream.
        Ok(statuses) => statuses.iter().all(blames_no_server) && (statuses.len() == 1 || name == "Telemetry"),
        Err(status) if status.code() == tonic::Code::Unimplemented => name == "PullMessage" || name.ends_with("Offset"),
        Err(status) => {
            matches!(status.code(), tonic::Code::InvalidArgument | tonic::Code::ResourceExhausted)
                && !status.message().is_empty()
        }
    }
}

/// Sends bytes as they are, and reads only the status of a response.
struct StatusCodec;

impl Codec for StatusCodec {
    type Encode = Vec<u8>;
    type Decode = Option<v2::Status>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for StatusCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, request: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&request);
        Ok(())
    }
}

impl Decoder for StatusCodec {
    type Item = Option<v2::Status>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Option<v2::Status>>, Status> {
        // The status is the first field of every response, and the only one of a heartbeat's.
        Ok(Some(v2::HeartbeatResponse::decode(buffer).expect("the response can be decoded").status))
    }
}
