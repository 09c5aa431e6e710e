//! A slave copies from a master whose address for clients it cannot reach.

use mq_testkit::cluster::TestNameServer;

use super::*;
use crate::harness::SendBuilder;

#[tokio::test]
async fn a_slave_copies_log_and_tables_through_broker_ip2_or_ha_master_address() {
    for has_ip2 in [true, false] {
        let server = TestNameServer::start().await.unwrap();
        let name_server = format!("namesrvAddr={}\n", server.address);
        // The master listens on 127.0.0.1 only.
        let ip2 = if has_ip2 { "brokerIP2=127.0.0.1" } else { "" };
        let master = master(&BrokerEnv::new(), &format!("{SYNC}{name_server}brokerIP1=127.0.0.2\n{ip2}")).await;
        master.connect().await.send(SendBuilder::to("T").body("copied")).await;
        let slave = if has_ip2 {
            let settings = format!("{name_server}brokerRole=SLAVE\nbrokerId=1");
            BrokerEnv::new().start_with(|config| assert_eq!(config.apply(&settings).unwrap(), [])).await
        } else {
            start_slave(&BrokerEnv::new(), &master, &name_server).await
        };
        in_sync(&master, 1).await;
        assert_eq!(bodies(&mut slave.connect().await, "T", 1).await, ["copied"]);
    }
}

/// Starts a master whose port for clients cannot be derived from its port for slaves. Returns it with a slave's settings.
async fn master_with_only_a_port_for_slaves(body: &'static str) -> (TestBroker, String) {
    let (_, slaves) = super::listen_as_master().await;
    let settings = format!("brokerRole=SLAVE\nbrokerId=1\nhaMasterAddress={}", slaves.local_addr().unwrap());
    let listeners = Listeners {
        clients: vec![TcpListener::bind("127.0.0.1:0").await.unwrap().into()],
        slaves: Some(slaves.into()),
        http2: None,
    };
    let master = BrokerEnv::new().start_on(listeners, |config| _ = config.apply(SYNC).unwrap());
    master.connect().await.send(SendBuilder::to("T").body(body)).await;
    (master, settings)
}

#[tokio::test]
async fn a_slave_that_reaches_only_the_port_for_slaves_copies_the_log_unless_it_is_another_one() {
    let env = BrokerEnv::new();
    let (master, settings) = master_with_only_a_port_for_slaves("mine").await;
    let slave = env.start_with(|config| _ = config.apply(&settings).unwrap()).await;
    in_sync(&master, 1).await;
    master.abandon().await;
    assert_eq!(bodies(&mut slave.connect().await, "T", 1).await, ["mine"]);
    slave.stop().await.unwrap();

    let (_other, settings) = master_with_only_a_port_for_slaves("else").await;
    let error = env.start_with(|config| _ = config.apply(&settings).unwrap()).await.ended().await.unwrap_err();
    assert!(error.to_string().contains("another record at log offset 0"), "{error}");
}
