//! `mq cert`, the servers that use its files, and what `mq doctor` and the metrics port say of them.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::time::UNIX_EPOCH;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mq_net::{CertificateInfo, Connector, TlsConnector};
use mq_test_support::eventually;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::security::{Operator, SELF_SIGNED, USERS_FILE, banner_line, file_mode};

const NODE: &str = "--tls-ca @certs/ca.pem --tls-cert @certs/mq1.pem --tls-key @certs/mq1-key.pem";

fn with_certificates() -> Operator {
    let operator = Operator::new();
    operator.succeed("cert ca --dir @certs");
    operator.succeed("cert node mq1 127.0.0.1 localhost --dir @certs");
    operator
}

fn node_certificate(operator: &Operator) -> CertificateInfo {
    CertificateInfo::read(&operator.path("certs/mq1.pem")).unwrap()
}

async fn get(connector: &Connector, address: SocketAddr, path: &str) -> String {
    get_as(connector, address, path, "").await
}

/// `credentials` is `NAME:SECRET`, or empty for none.
async fn get_as(connector: &Connector, address: SocketAddr, path: &str, credentials: &str) -> String {
    let authorization = if credentials.is_empty() {
        String::new()
    } else {
        format!("Authorization: Basic {}\r\n", STANDARD.encode(credentials))
    };
    let mut stream = connector.connect(address).await.unwrap();
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{authorization}\r\n").as_bytes())
        .await
        .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

#[test]
fn no_command_overwrites_the_key_of_a_ca() {
    let operator = with_certificates();
    let key = operator.path("certs/ca-key.pem");
    let before = fs::read(&key).unwrap();
    for line in ["cert ca", "cert node ca localhost", "cert node CA-key localhost", "cert node ../certs/ca localhost"] {
        operator.fail(&format!("{line} --dir @certs"));
        assert_eq!(fs::read(&key).unwrap(), before, "{line}");
    }
    assert_eq!([file_mode(&key), file_mode(&operator.path("certs/mq1-key.pem"))], [0o600; 2]);
}

#[test]
fn a_renewed_certificate_keeps_its_hosts() {
    let operator = with_certificates();
    let before = node_certificate(&operator);
    operator.succeed("cert node mq1 --lifetime 400d --dir @certs");
    let after = node_certificate(&operator);
    assert_eq!(after.names, ["127.0.0.1", "localhost", "node.checkback.internal"]);
    assert!(after.expires_at > before.expires_at);
}

#[test]
fn a_node_certificate_adds_the_first_user_of_separate_servers() {
    let operator = with_certificates();
    let namesrv = operator.start(&format!("namesrv --port 0 {NODE}"), "namesrv.log");
    let at = namesrv.address("name server");
    let broker = operator.start(&format!("broker --store @store --port 0 -n {at} {NODE}"), "broker.log");
    for server in [&namesrv, &broker] {
        assert!(banner_line(server, "security").starts_with("authentication enforcing, TLS enforcing"));
    }
    for address in [at, broker.broker()] {
        operator.eventually_succeed(&format!("probe ready {address}"));
    }
    operator.eventually_succeed(&format!("user list -n {at} {NODE}"));
    operator.fail(&format!("user add intruder --super -n {at} --tls-ca @certs/ca.pem"));
    let secret = operator.succeed(&format!("user add admin --super -n {at} {NODE}"));
    fs::write(operator.path("secret"), secret).unwrap();
    operator.eventually_succeed(&format!(
        "admin topic list -n {at} --tls-ca @certs/ca.pem --access-key admin --secret-key-file @secret"
    ));
}

#[test]
fn mq_tls_trusts_the_cas_of_the_system_unless_a_ca_file_is_named() {
    let operator = with_certificates();
    operator.succeed("cert ca --dir @other");
    let secret = operator.add_admin();
    let mq = operator.up(NODE);
    let line = format!("admin topic list -n {}", mq.address("name server"));
    let [own, other] = ["certs/ca.pem", "other/ca.pem"].map(|name| operator.path(name).display().to_string());
    let run = |system_cas: &str, ca_file: &str| {
        let user = [("MQ_ACCESS_KEY", "admin"), ("MQ_SECRET_KEY", secret.as_str())];
        let tls = [("MQ_TLS", "true"), ("SSL_CERT_FILE", system_cas), ("MQ_CA_FILE", ca_file)];
        operator.run_with(&line, &[&user[..], &tls[..]].concat())
    };
    let (success, _, error) = run(&own, "");
    assert!(success, "{error}");
    for (success, _, error) in [run(&other, ""), run(&own, &other)] {
        assert!(!success && error.contains("unknown CA"), "{error}");
    }
}

#[test]
fn the_console_needs_the_cas_of_the_system_with_mq_tls() {
    let variables = [("MQ_TLS", "true"), ("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", "")];
    // It may not listen on this address, so it also ends if it ignores the variable.
    let (success, _, error) = Operator::new().run_with("console --bind 0.0.0.0", &variables);
    assert!(!success && error.contains("no trusted root certificates"), "{error}");
}

#[tokio::test]
async fn a_running_server_takes_a_renewed_certificate() {
    let operator = with_certificates();
    operator.configure("metricsExporterType=PROM\nmetricsPromExporterPort=0");
    let mq = operator.up(NODE);
    let metrics: SocketAddr = banner_line(&mq, "metrics      https://").trim_end_matches("/metrics").parse().unwrap();
    let connector = Connector::with_tls(TlsConnector::from_ca_file(&operator.path("certs/ca.pem")).unwrap());
    let is_current = |response: &str| {
        let seconds =
            format!(" {}", node_certificate(&operator).expires_at.duration_since(UNIX_EPOCH).unwrap().as_secs());
        response
            .lines()
            .any(|line| line.starts_with("checkback_certificate_expiry_timestamp_seconds{") && line.ends_with(&seconds))
    };
    assert!(is_current(&get(&connector, metrics, "/metrics").await));
    assert!(is_current(&get(&Connector::default(), metrics, "/metrics").await), "loopback needs no TLS");
    let mut rebound = Connector::default().connect(metrics).await.unwrap();
    rebound.write_all(b"GET /metrics HTTP/1.1\r\nHost: attacker.example\r\n\r\n").await.unwrap();
    let mut response = String::new();
    rebound.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 401"), "a foreign host name needs a user: {response}");

    let other_host = format!("localhost:{}", mq.broker().port());
    assert!(connector.connect(other_host.as_str()).await.is_ok());
    operator.succeed("cert node mq1 127.0.0.1 --lifetime 400d --dir @certs");
    eventually("the gauge has the new expiry", async || is_current(&get(&connector, metrics, "/metrics").await)).await;
    assert!(connector.connect(other_host.as_str()).await.is_err(), "the broker's port has the new certificate");
}

#[tokio::test]
async fn metrics_need_tls_and_a_user_with_cluster_get_from_other_addresses() {
    // A connection to the machine's address in its network does not come from loopback.
    let Some(ip) = mq_client::local_ip_for(SocketAddr::from(([192, 0, 2, 1], 9))).ok().filter(|ip| !ip.is_loopback())
    else {
        eprintln!("skipped: this machine has no address but loopback");
        return;
    };
    let operator = Operator::new();
    operator.configure(&format!(
        "metricsExporterType=PROM\nmetricsPromExporterPort=0\nmetricsPromExporterHost={ip}\nbrokerIP1={ip}"
    ));
    let [prometheus, shop] = ["prometheus", "shop"]
        .map(|name| format!("{name}:{}", operator.succeed(&format!("user add {name} --store @store")).trim_end()));
    operator.succeed("acl allow prometheus Get Cluster:* --store @store");
    let mq = operator.up("");
    let metrics: SocketAddr = banner_line(&mq, "metrics      https://").trim_end_matches("/metrics").parse().unwrap();
    let tls = Connector::with_tls(TlsConnector::from_ca_file(&operator.path(SELF_SIGNED)).unwrap());
    let plain = Connector::default();
    for (connector, path, credentials, status) in [
        (&tls, "/metrics", prometheus.as_str(), 200),
        (&tls, "/metrics", "", 401),
        (&tls, "/metrics", "prometheus:wrong", 401),
        (&tls, "/metrics", shop.as_str(), 403),
        (&tls, "/master", "", 200),
        (&plain, "/metrics", prometheus.as_str(), 400),
    ] {
        let response = get_as(connector, metrics, path, credentials).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{path} {status}: {response}");
    }
}

#[test]
fn doctor_reports_expiry_permissive_modes_and_readable_keys() {
    let operator = with_certificates();
    operator.add_admin();
    let warnings = |flags: &str| {
        let (_, output, _) =
            operator.run(&format!("doctor --store @store --port 0 --namesrv-port 0 --json {NODE} {flags}"));
        let findings: Vec<Value> = serde_json::from_str(&output).unwrap();
        let subjects =
            findings.iter().filter(|finding| finding["verdict"] != "OK").filter_map(|finding| finding["what"].as_str());
        subjects.filter(|what| ["security", "certificate", "file mode"].contains(what)).collect::<Vec<_>>().join(", ")
    };
    assert_eq!(warnings(""), "");
    operator.succeed("cert node mq1 --lifetime 29d --dir @certs");
    for name in [USERS_FILE, "certs/mq1-key.pem"] {
        fs::set_permissions(operator.path(name), Permissions::from_mode(0o644)).unwrap();
    }
    assert_eq!(warnings("--authentication-mode permissive"), "security, certificate, file mode, file mode");
}
