//! A broker meets a bucket as hosted services have it: in the host name, with Object Lock, and with keys from a Secret.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_lab::group::SMALL_FILES;
use mq_test_support::{ChunkAction, ChunkSource, Proxy, Upstream};
use mq_testkit::S3Server;
use mq_testkit::cluster::create_topics;
use mq_testkit::process::{MqProcess, mq_binary};

use super::faults::ArchivingBroker;
use super::{FILLER_TOPIC, QUICK_ARCHIVE, TOPIC, send_numbered, start_s3};

const LOCKED_BUCKET: &str = "locked";
const DEFAULT_RETENTION: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

/// Runs `mq tier verify` on the broker.conf in `directory`. An error has its output.
fn verify(directory: &Path, variables: &[(&str, &str)]) -> Result<(), String> {
    let mut command = Command::new(mq_binary().unwrap());
    command.args(["tier", "verify", "-c", "broker.conf"]).current_dir(directory).envs(variables.iter().copied());
    let output = command.output().unwrap();
    let is_intact = output.status.success();
    if is_intact { Ok(()) } else { Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()) }
}

/// Asserts that a broker with these settings and variables moves its messages to an intact archive.
fn assert_archives(bucket: &str, variables: &[(&str, &str)]) {
    let directory = tempfile::tempdir().unwrap();
    let configuration = format!("brokerName=broker-a\n{SMALL_FILES}{QUICK_ARCHIVE}{bucket}");
    let mut process = MqProcess::new(directory.path(), &configuration).unwrap();
    process.with_environment(variables);
    process.start().unwrap();
    mq_bench::block_on(create_topics(&process.name_server.to_string(), &[TOPIC, FILLER_TOPIC], 1)).unwrap();
    let broker = ArchivingBroker { process, directory };
    send_numbered(broker.process.broker, 0..200, 1);
    broker.remove_local_messages();
    verify(broker.directory.path(), variables).unwrap();
}

#[test]
#[ignore = "needs SeaweedFS"]
fn broker_archives_when_the_bucket_is_in_the_host_name() {
    let s3 = start_s3();
    let server = s3.endpoint();
    let settings = s3.configuration().replace(&server, &format!("http://{{bucket}}.{}", S3Server::DOMAIN));
    // The server is also the proxy, so no name has to be resolved.
    assert_archives(&settings, &[("HTTP_PROXY", server.as_str()), ("NO_PROXY", "")]);
    let objects = s3.objects().unwrap();
    assert!(objects.iter().any(|object| object.key.starts_with("DefaultCluster/broker-a/")), "{objects:?}");
}

/// Changes one bit in the body of the first part that is uploaded, and then sets `has_damaged`.
fn damaging_proxy(server: SocketAddr, has_damaged: Arc<AtomicBool>) -> Proxy {
    Proxy::with_filter(Upstream::Tcp(server), move || {
        let has_damaged = has_damaged.clone();
        let mut is_part = false;
        move |source: ChunkSource, chunk: &mut Vec<u8>| {
            is_part |= chunk.starts_with(b"PUT ") && String::from_utf8_lossy(chunk).contains("/log/");
            let ends_in_body = source == ChunkSource::Client && is_part && !chunk.ends_with(b"\r\n\r\n");
            if ends_in_body && !has_damaged.swap(true, Ordering::Relaxed) {
                *chunk.last_mut().unwrap() ^= 1;
            }
            ChunkAction::Forward
        }
    })
}

/// Unlike AWS, SeaweedFS accepts an upload without a checksum into such a bucket. So only damage shows that there is one.
#[test]
#[ignore = "needs SeaweedFS"]
fn bucket_with_object_lock_stays_intact_when_an_upload_is_damaged() {
    let s3 = start_s3();
    let bucket = format!("{}/{LOCKED_BUCKET}", s3.endpoint());
    let put = |option: &str, value: &str, url: &str| {
        S3Server::request(&["--request", "PUT", option, value, url].map(String::from)).unwrap()
    };
    put("--header", "x-amz-bucket-object-lock-enabled: true", &bucket);
    put("--data-binary", DEFAULT_RETENTION, &format!("{bucket}?object-lock="));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let has_damaged = Arc::new(AtomicBool::new(false));
    let proxy = runtime.block_on(async { damaging_proxy(s3.address(), has_damaged.clone()) });
    assert_archives(&S3Server::configuration_at(proxy.address()).replace(S3Server::BUCKET, LOCKED_BUCKET), &[]);
    assert!(has_damaged.load(Ordering::Relaxed));
}

#[test]
#[ignore = "needs SeaweedFS"]
fn keys_work_with_the_line_break_of_their_file() {
    let s3 = start_s3();
    let settings = format!("objectStoreEndpoint={}\nobjectStoreBucket={}\n", s3.endpoint(), S3Server::BUCKET);
    let (id, secret) = (format!("{}\r\n", S3Server::ACCESS_KEY), format!("{}\n", S3Server::SECRET_KEY));
    assert_archives(&settings, &[("AWS_ACCESS_KEY_ID", id.as_str()), ("AWS_SECRET_ACCESS_KEY", secret.as_str())]);
}

#[test]
#[ignore = "needs SeaweedFS"]
fn location_is_rejected_when_a_part_of_it_would_be_ignored() {
    let s3 = start_s3();
    let (server, settings) = (s3.endpoint(), s3.configuration());
    let directory = tempfile::tempdir().unwrap();
    let assert_rejected = |settings: &str, variables: &[(&str, &str)], name: &str| {
        fs::write(directory.path().join("broker.conf"), format!("brokerName=broker-a\n{settings}")).unwrap();
        let error = verify(directory.path(), variables).unwrap_err();
        assert!(error.contains(name), "{settings}: {error}");
    };
    for suffix in ["/?region=eu-west-1", "/#archive", "/{bucket}"] {
        assert_rejected(&settings.replace(&server, &format!("{server}{suffix}")), &[], "objectStoreEndpoint");
    }
    for bucket in ["s3://archive", "archive/prefix", "archive?region=eu-west-1"] {
        assert_rejected(&settings.replace(S3Server::BUCKET, bucket), &[], "objectStoreBucket");
    }
    assert_rejected("tieredStoreFilePath=s3://archive\n", &[], "tieredStoreFilePath");
    let other = format!("{server}/other");
    assert_rejected(&settings, &[("AWS_ENDPOINT_URL_S3", other.as_str())], "AWS_ENDPOINT_URL_S3");
}
