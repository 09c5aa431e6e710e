//! Consumers verify their broker, with a CA file or with the CAs that their platform trusts. Spring Boot 4 and 3.5 have different versions of protobuf.

use std::net::SocketAddr;
use std::process::Command;

use mq_test_support::{Proxy, Upstream, eventually};
use mq_testkit::database::DatabaseKind;
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::security::TestSecurity;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment};
use super::{on_postgres, test_rows};

test_rows!(server_needs_the_right_ca_and_name: spring(SPRING_JDBC, Postgres), spring_3(SPRING_3_JDBC, Postgres));

async fn server_needs_the_right_ca_and_name(variant: Variant, kind: DatabaseKind) {
    let cluster =
        MultiBrokerCluster::start(MultiBrokerOptions { brokers: 1, secure: true, ..MultiBrokerOptions::default() })
            .unwrap();
    let mut deployment = Deployment::in_cluster(ServiceDatabase::create(kind).await, &cluster);
    let _relay = deployment.start_relay();
    let own_ca = cluster.security().unwrap();
    let other_ca = TestSecurity::new(&cluster.directory().join("other")).unwrap();
    // The certificate names `localhost` and 127.0.0.1.
    let broker: SocketAddr = cluster.brokers().parse().unwrap();
    let own_name = format!("localhost:{}", broker.port());
    let proxy = Proxy::start_on([127, 0, 0, 2].into(), Upstream::Tcp(broker));
    let other_name = proxy.address().to_string();

    for (key, ca, address, rejection) in [
        ("wrong-ca", &other_ca, &own_name, Some("unable to find valid certification path")),
        ("wrong-name", own_ca, &other_name, Some("No subject alternative names matching IP address 127.0.0.2")),
        ("right", own_ca, &own_name, None),
    ] {
        deployment.environment = ca.user_environment(MultiBrokerCluster::USER);
        deployment.brokers.clone_from(address);
        let mut service = deployment.driver(variant).await;
        let response = service.run("consume", CONSUMER_GROUP).await;
        if let Some(reason) = rejection {
            assert!(response.starts_with("error") && response.contains(reason), "{key}: {response}");
        } else {
            assert_eq!(response, "done");
            assert_eq!(service.run("commit", key).await, "done");
            eventually("the message is consumed", async || deployment.database.effects().await == [key]).await;
        }
    }
}

on_postgres!(platform_trust_store_needs_no_ca_file);

async fn platform_trust_store_needs_no_ca_file(variant: Variant, kind: DatabaseKind) {
    let cluster =
        MultiBrokerCluster::start(MultiBrokerOptions { brokers: 1, secure: true, ..MultiBrokerOptions::default() })
            .unwrap();
    let mut deployment = Deployment::in_cluster(ServiceDatabase::create(kind).await, &cluster);
    let _relay = deployment.start_relay();

    // The broker accepts plain text on loopback, so only this rejection shows that the consumer uses TLS.
    let other_ca = TestSecurity::new(&cluster.directory().join("other")).unwrap();
    deployment.environment = with_platform_ca(&other_ca);
    let response = deployment.driver(variant).await.run("consume", CONSUMER_GROUP).await;
    assert!(response.starts_with("error") && response.contains("certificat"), "{response}");

    deployment.environment = with_platform_ca(cluster.security().unwrap());
    let mut service = deployment.consumer(variant, "consume").await;
    assert_eq!(service.run("commit", "trusted").await, "done");
    eventually("the message is consumed", async || deployment.database.effects().await == ["trusted"]).await;
}

/// Returns the environment of a user without a CA file, whose platform trusts this CA as if it were a public one.
fn with_platform_ca(security: &TestSecurity) -> Vec<(&'static str, String)> {
    const PASSWORD: &str = "trust-store";
    let store = security.ca.with_extension("p12");
    let mut keytool = Command::new("keytool");
    keytool.args(["-importcert", "-noprompt", "-storepass", PASSWORD, "-file"]).arg(&security.ca);
    let output = keytool.arg("-keystore").arg(&store).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let java = format!("-Djavax.net.ssl.trustStore={} -Djavax.net.ssl.trustStorePassword={PASSWORD}", store.display());

    let mut environment = security.user_environment(MultiBrokerCluster::USER);
    environment.retain(|(name, _)| *name != "MQ_CA_FILE");
    environment.extend([
        ("MQ_TLS", "true".to_owned()),
        ("SSL_CERT_FILE", security.ca.display().to_string()),
        ("JAVA_TOOL_OPTIONS", java),
    ]);
    environment
}
