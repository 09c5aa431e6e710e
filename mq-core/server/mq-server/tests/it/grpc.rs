//! gRPC on the ports of `mq`, in plain text and with TLS. The tests of mq-grpc cover what the calls do.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use mq_grpc_api::v2::messaging_service_client::MessagingServiceClient;
use mq_grpc_api::{Channel, v2};
use mq_net::{Connector, DEFAULT_NODE_NAME, NodeTls, PortPicker, TlsMode};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::admin::AdminCli;
use crate::process::{MqProcess, run_mq_for_stderr};

const SELF_SIGNED: &str = "config/tls/certificate.pem";

/// Asks for a route, which only a broker has.
async fn query_route(channel: Channel) -> Result<v2::Code, tonic::Status> {
    let address = v2::Address { host: "localhost".into(), port: 8081 };
    let query = v2::QueryRouteRequest {
        topic: Some(v2::Resource { name: "orders".into(), ..Default::default() }),
        endpoints: Some(v2::Endpoints { scheme: v2::AddressScheme::DomainName.into(), addresses: vec![address] }),
    };
    let mut client = MessagingServiceClient::new(channel.with_client_id("test").unwrap());
    Ok(client.query_route(query).await?.into_inner().status.unwrap().code())
}

async fn plain(address: SocketAddr) -> Channel {
    Channel::connect(&address.to_string()).await.unwrap()
}

/// Connects as a client that trusts only this certificate.
pub(crate) async fn encrypted(address: SocketAddr, certificate: &[u8]) -> Channel {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(certificate).unwrap()).unwrap();
    let mut config = ClientConfig::builder_with_provider(mq_net::crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let socket = Connector::default().connect(address).await.unwrap();
    let connector = TlsConnector::from(Arc::new(config));
    let stream = connector.connect(ServerName::from(address.ip()), socket).await.unwrap();
    Channel::on_stream(stream, &address.to_string()).await.unwrap()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

#[tokio::test]
async fn every_port_of_mq_up_serves_grpc_with_and_without_tls() {
    let directory = tempfile::tempdir().unwrap();
    let mut picker = PortPicker::default();
    let [port, grpc_port] = [(); 2].map(|()| picker.pick().unwrap());
    let ports = ["--port", &port.to_string(), "--grpc-port", &grpc_port.to_string(), "--namesrv-port", "0"];
    let mut mq = MqProcess::start(&[&["up", "--no-console", "--store", text(directory.path())][..], &ports].concat());
    mq.wait_until_ready();
    assert_eq!(mq.address("gRPC ").port(), grpc_port);
    let certificate = fs::read(directory.path().join(SELF_SIGNED)).unwrap();
    let vip = SocketAddr::new(mq.broker().ip(), port - 2);
    for address in [mq.address("gRPC "), mq.broker(), vip, mq.address("name server ")] {
        for channel in [plain(address).await, encrypted(address, &certificate).await] {
            assert_eq!(query_route(channel).await.unwrap(), v2::Code::Ok, "{address}");
        }
    }
}

#[tokio::test]
async fn self_signed_certificate_is_kept_over_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    assert!(MqProcess::up(directory.path(), &[]).stop().success());
    let certificate = fs::read(directory.path().join(SELF_SIGNED)).unwrap();
    let mq = MqProcess::up(directory.path(), &[]);
    assert_eq!(query_route(encrypted(mq.broker(), &certificate).await).await.unwrap(), v2::Code::Ok);
}

#[tokio::test]
async fn configured_certificate_replaces_the_self_signed_one() {
    let directory = tempfile::tempdir().unwrap();
    let [store, conf, certificate, key] =
        ["store", "broker.conf", "certificate.pem", "key.pem"].map(|name| directory.path().join(name));
    NodeTls::self_signed(directory.path(), &["127.0.0.1".into()], TlsMode::Permissive, DEFAULT_NODE_NAME).unwrap();
    fs::write(&conf, format!("tlsCertPath={}\ntlsKeyPath={}", text(&certificate), text(&key))).unwrap();
    let mq = MqProcess::up(&store, &["-c", text(&conf)]);
    let channel = encrypted(mq.broker(), &fs::read(&certificate).unwrap()).await;
    assert_eq!(query_route(channel).await.unwrap(), v2::Code::Ok);
    assert!(!store.join(SELF_SIGNED).exists());
}

#[tokio::test]
async fn name_server_alone_tells_a_grpc_client_what_it_is() {
    let mut mq = MqProcess::start(&["namesrv", "--port", "0"]);
    mq.wait_until_ready();
    let status = query_route(plain(mq.address("name server ")).await).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert!(status.message().contains("name server"), "{status}");
}

#[test]
fn banner_names_the_broker_port_when_grpc_has_none_of_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let mq = MqProcess::up(directory.path(), &[]);
    assert_eq!(mq.address("gRPC "), mq.broker());
}

#[test]
fn unusable_grpc_settings_stop_the_start_before_the_store_is_created() {
    let directory = tempfile::tempdir().unwrap();
    let [store, conf] = ["store", "broker.conf"].map(|name| directory.path().join(name));
    fs::write(&conf, "tlsCertPath=/missing.pem\ntlsKeyPath=/missing.key").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().port().to_string();
    for (option, reasons) in [
        (["--grpc-port", &taken], ["the gRPC port cannot bind", "--grpc-port"]),
        (["-c", text(&conf)], ["tlsCertPath", "/missing.pem"]),
    ] {
        let (success, output) =
            run_mq_for_stderr(&[&["broker", "--port", "0", "--store", text(&store)][..], &option].concat());
        assert!(!success && reasons.iter().all(|reason| output.contains(reason)), "{option:?}: {output}");
        assert!(!store.exists());
    }
}

/// Runs the `mq admin` command that a rejection quotes.
fn follow_advice(cli: &AdminCli, status: Option<v2::Status>) {
    let text = status.unwrap().message;
    let command = text.split('`').find_map(|part| part.strip_prefix("mq admin "));
    cli.json(command.unwrap_or_else(|| panic!("no command in: {text}")));
}

#[tokio::test]
async fn command_in_a_rejection_fixes_its_cause_without_changing_other_settings() {
    let directory = tempfile::tempdir().unwrap();
    let mut mq = MqProcess::up(directory.path(), &[]);
    mq.wait_until_ready();
    let cli = AdminCli { name_server: mq.address("name server").to_string() };
    cli.json("topic create chat --attributes +message.type=NORMAL");
    cli.json("group create readers --retry-max-times 3");
    let mut client = MessagingServiceClient::new(plain(mq.broker()).await.with_client_id("test").unwrap());
    let resource = |name: &str| Some(v2::Resource { name: name.into(), ..Default::default() });

    let system = v2::SystemProperties { message_id: "A".into(), lite_topic: Some("room".into()), ..Default::default() };
    let message = v2::Message {
        topic: resource("chat"),
        system_properties: Some(system),
        body: "hi".into(),
        ..Default::default()
    };
    let send = v2::SendMessageRequest { messages: vec![message] };
    follow_advice(&cli, client.send_message(send.clone()).await.unwrap().into_inner().status);
    assert_eq!(client.send_message(send).await.unwrap().into_inner().status.unwrap().code(), v2::Code::Ok);

    let sync = v2::SyncLiteSubscriptionRequest {
        topic: resource("chat"),
        group: resource("readers"),
        lite_topic_set: vec!["room".into()],
        ..Default::default()
    };
    follow_advice(&cli, client.sync_lite_subscription(sync.clone()).await.unwrap().into_inner().status);
    assert_eq!(client.sync_lite_subscription(sync).await.unwrap().into_inner().status.unwrap().code(), v2::Code::Ok);

    for (options, is_orderly) in [("--from start", true), ("--orderly=false", false)] {
        cli.json(&format!("group create readers {options}"));
        let groups = cli.json("group list");
        let group = groups.as_array().unwrap().iter().find(|row| row["group"] == "readers").unwrap();
        assert_eq!((group["retries"].as_i64(), group["orderly"].as_bool()), (Some(3), Some(is_orderly)), "{options}");
    }
}
