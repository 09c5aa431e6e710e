//! The probe for which the demo and the replays wait after each start of a broker.

use mq_net::BoundPort;
use mq_testkit::process::MqProcess;
use seckill_demo::stack::programs::loopback;
use seckill_demo::stack::ready::ReadinessProbe;
use shop_platform::http::http_client;

#[tokio::test(flavor = "multi_thread")]
async fn broker_is_ready_only_when_its_name_server_lists_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut mq = MqProcess::new(directory.path(), "mappedFileSizeCommitLog=16777216").unwrap();
    mq.start().unwrap();
    let http = http_client();
    let registered = ReadinessProbe::Broker { broker: mq.broker, name_server: mq.name_server };
    registered.wait().await.unwrap();

    // While `mq up` starts, the name server's port is bound and does not listen yet.
    let reserved = BoundPort::bind(loopback(0)).unwrap();
    let starting = ReadinessProbe::Broker { broker: mq.broker, name_server: reserved.address() };
    assert!(starting.check(&http).await.is_err());

    // The name server plays a broker whose `/readyz` succeeds before its registration.
    let unregistered = ReadinessProbe::Broker { broker: mq.name_server, name_server: mq.name_server };
    assert!(unregistered.check(&http).await.is_err());
}
