//! TLS, passwords and rights: what works, and which error names the cause when it does not.

use flash_sale::gate::RedisStockGate;
use mq_test_support::eventually;
use mq_testkit::certificate::TestCertificate;
use mq_testkit::process::free_ports;
use mq_testkit::redis::RedisServer;
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use shop_platform::http::ADMIN_HEADER;

use super::{CREDENTIALS, command, shop_on, start_server, until_reply_has};
use crate::shop::{ADMIN, TestSaleShop, problem, status_and_body};
use crate::smoke::gate::{open, plan, purchase};

/// Returns the options with which a server accepts TLS, and the port for that.
fn tls_options(tls: &TestCertificate) -> (String, u16) {
    let [port] = free_ports().unwrap();
    let authority = tls.authority.display();
    let certificate = tls.certificate.display();
    let key = tls.key.display();
    let files = format!("--tls-ca-cert-file {authority} --tls-cert-file {certificate} --tls-key-file {key}");
    (format!("--tls-port {port} {files} --tls-auth-clients no"), port)
}

/// Returns a server, and its port for TLS.
async fn start_tls_server(tls: &TestCertificate, more_options: &str) -> (RedisServer, u16) {
    let (options, port) = tls_options(tls);
    let options: Vec<_> = options.split(' ').chain(more_options.split_whitespace()).collect();
    (start_server(&options).await, port)
}

fn tls_url(port: u16, trusted: &TestCertificate) -> String {
    format!("rediss://{CREDENTIALS}@127.0.0.1:{port}?cacert={}", trusted.authority.display())
}

async fn assert_reserves(url: &str) {
    let gate = RedisStockGate::connect(url).unwrap();
    eventually("the gate connects", async || gate.probe().await).await;
    open(&gate, plan(1, 5, 1, vec![])).await.unwrap();
    assert_eq!(gate.reserve(&purchase("p1", "ann", 1, 1)).await.unwrap(), Ok(()));
}

async fn send(request: RequestBuilder) -> (u16, Value) {
    status_and_body(request.send().await.unwrap()).await
}

/// Asserts that an instance is not ready, that it cannot start sale s1, and that both responses name the cause.
async fn assert_unusable(shop: &TestSaleShop, instance: &str, cause: &str) {
    let ready = eventually("the instance is registered", async || {
        Some(send(shop.http.get(format!("{instance}/readyz"))).await)
            .filter(|(_, reply)| problem(reply) != "not_registered")
    })
    .await;
    let start = send(shop.http.post(format!("{instance}/sales/s1/start")).header(ADMIN_HEADER, ADMIN)).await;
    for (status, reply) in [ready, start] {
        assert_eq!((status, problem(&reply)), (503, "gate_unavailable"), "{cause}: {reply}");
        assert!(reply["detail"].as_str().unwrap().contains(cause), "{cause}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn whole_sale_runs_over_tls_with_the_documented_rights() {
    let directory = tempfile::tempdir().unwrap();
    let tls = TestCertificate::generate(directory.path()).unwrap();
    let (_server, port) = start_tls_server(&tls, "").await;
    let shop = shop_on(tls_url(port, &tls).replacen('?', "/1?", 1)).await;
    shop.sell(3).await;
    let id = shop.buy("ann").await.unwrap();
    shop.settles_at(0, 1, 2).await;
    assert_eq!(shop.progress("ann", &id).await.1["state"], "ordered");
    for (action, phase) in [("stop", "closed"), ("start", "open")] {
        let (_, gate) = status_and_body(shop.post("op", &format!("sales/s1/{action}"), &json!({})).await).await;
        assert_eq!(gate["phase"], phase, "{gate}");
    }
    shop.close_unpaid().await;
    shop.settles_at(0, 0, 3).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn gate_trusts_an_authority_whose_file_is_in_utf_16() {
    let directory = tempfile::tempdir().unwrap();
    let tls = TestCertificate::generate(directory.path()).unwrap();
    let (_server, port) = start_tls_server(&tls, "").await;
    let text = format!("\u{feff}{}", std::fs::read_to_string(&tls.authority).unwrap());
    let authority = directory.path().join("from-powershell.pem");
    std::fs::write(&authority, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    assert_reserves(&tls_url(port, &TestCertificate { authority, ..tls })).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn gate_reaches_the_master_of_a_sentinel_over_tls() {
    let directory = tempfile::tempdir().unwrap();
    let tls = TestCertificate::generate(directory.path()).unwrap();
    let (_master, master_port) = start_tls_server(&tls, "").await;
    let (options, port) = tls_options(&tls);
    let options: Vec<_> = options.split(' ').chain(["--tls-replication", "yes", "--sentinel"]).collect();
    let sentinel = RedisServer::start_with(&options).unwrap();
    command(&sentinel, &format!("SENTINEL MONITOR shop 127.0.0.1 {master_port} 1")).await;
    assert_reserves(&format!("{}&sentinel_master=shop", tls_url(port, &tls))).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn gate_reaches_a_cluster_over_tls() {
    let directory = tempfile::tempdir().unwrap();
    let tls = TestCertificate::generate(directory.path()).unwrap();
    let [bus_port] = free_ports().unwrap();
    let options =
        format!("--cluster-enabled yes --tls-cluster yes --cluster-port {bus_port} --cluster-announce-ip 127.0.0.1");
    let (node, port) = start_tls_server(&tls, &options).await;
    command(&node, "CLUSTER ADDSLOTSRANGE 0 16383").await;
    until_reply_has(&node, "CLUSTER INFO", "cluster_state:ok").await;
    assert_reserves(&tls_url(port, &tls)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn wrong_url_is_named_and_makes_the_service_not_ready() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [tls, stranger] = directories.each_ref().map(|directory| TestCertificate::generate(directory.path()).unwrap());
    let (server, tls_port) = start_tls_server(&tls, "").await;
    let sentinel = RedisServer::start_with(&["--sentinel"]).unwrap();
    let address = server.address();
    command(&server, "CONFIG SET requirepass secret").await;
    let shop = shop_on(format!("redis://{CREDENTIALS}@{address}")).await;
    shop.sell(3).await;
    let cases = [
        (format!("redis://sale:wrong@{address}"), "authentication failed"),
        (format!("redis://{address}"), "NOAUTH"),
        (tls_url(tls_port, &stranger), "invalid peer certificate"),
        (sentinel.url(), "sentinel_master"),
    ];
    for (url, cause) in cases {
        assert_unusable(&shop, &shop.add_instance_on(url).await, cause).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn missing_right_is_named_until_it_is_granted() {
    let server = start_server(&[]).await;
    let shop = shop_on(format!("redis://{CREDENTIALS}@{}", server.address())).await;
    shop.sell(3).await;
    let rights = "evalsha info time set hget hmget hset hincrby hdel unlink expire persist";
    for right in rights.split(' ') {
        command(&server, &format!("ACL SETUSER sale -{right}")).await;
        assert_unusable(&shop, &shop.url, right).await;
        command(&server, &format!("ACL SETUSER sale +{right}")).await;
        assert_eq!(shop.get("op", "readyz").await.status(), 200, "{right}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn rejected_reservation_is_not_in_doubt_and_takes_no_unit() {
    let server = start_server(&[]).await;
    let shop = shop_on(format!("redis://{CREDENTIALS}@{}", server.address())).await;
    shop.sell(3).await;
    // The gate still admits the buyer, and fails only when it reserves.
    command(&server, "ACL SETUSER sale -hset").await;
    assert_eq!(shop.buy_in("s1", "ann").await, Err("gate_unavailable".to_owned()));
    let gate = RedisStockGate::connect(&server.url()).unwrap().status("s1").await.unwrap().unwrap();
    assert_eq!((gate.reserved, gate.left), (0, 3));
    command(&server, "ACL SETUSER sale +hset").await;
    shop.buy("ann").await.unwrap();
    shop.settles_at(0, 1, 2).await;
}
