//! A slave shows the same queues as its master, although the log lacks expired messages and keeps deleted ones.

use mq_protocol::group::QueueRange;
use mq_protocol::header::PullMessageResponse;
use mq_test_support::{FrameClient, eventually};
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;

use super::slaves::all_offsets;
use super::*;
use crate::expired_queues::{SETTINGS, expire_all, queues, send_every_kind};
use crate::group::call_ok;
use crate::harness::SendBuilder;
use crate::topics_and_groups::delete;

/// The master waits for its slave however far the clock jumps.
const LONG_SLAVE_TIMEOUT: &str = "haMaxTimeSlaveNotCatchup=600000\n";

/// Returns the offset of the first message in queue 0, and all bodies.
async fn content(broker: &TestBroker, topic: &str) -> (u64, Vec<bytes::Bytes>) {
    let mut client = broker.connect().await;
    let first = client.call(PullBuilder::new(topic, 0, 0).command()).await.header::<PullMessageResponse>();
    let first = first.map_or(0, |header| header.min_offset.0);
    let response = client.call(PullBuilder::new(topic, 0, first.cast_signed()).command()).await;
    (first, if response.code == response::SUCCESS { pulled(&response).4 } else { Vec::new() })
}

#[tokio::test]
async fn a_promoted_slave_continues_the_queues_that_expired_before_it_joined() {
    let of_master = BrokerEnv::new();
    let of_slave = BrokerEnv { clock: of_master.clock.clone(), ..BrokerEnv::new() };
    let master = master(&of_master, &format!("{SYNC}{SETTINGS}")).await;
    let mut client = master.connect().await;
    send_every_kind(&mut client, &of_master.clock, "old").await;
    let expired = expire_all(&mut client, &of_master.clock).await;
    let slave = slave(&of_slave, &master, SETTINGS).await;
    let mut reader = slave.connect().await;
    eventually("the slave has the offsets", async || all_offsets(&mut reader).await.contains("Pop@poppers")).await;
    master.abandon().await;
    slave.stop().await.unwrap();

    let promoted = super::master(&of_slave, SETTINGS).await;
    let mut client = promoted.connect().await;
    let ends =
        |queues: Vec<QueueRange>| -> Vec<_> { queues.into_iter().map(|queue| (queue.topic, queue.end)).collect() };
    assert_eq!(ends(queues(&mut client).await), ends(expired));
    send_every_kind(&mut client, &of_slave.clock, "new").await;
    for topic in ["T", "Txn", "Level", "Timer"] {
        eventually("the queue continues", async || content(&promoted, topic).await == (1, vec!["new".into()])).await;
    }
}

/// Proxies a slave's requests. All messages expire before the slave gets the first response to a request with this code.
async fn proxy_requests(listener: &TcpListener, master: &TestBroker, env: &BrokerEnv, code: i32) {
    let mut expires_at = Some(code);
    while let Ok((stream, _)) = listener.accept().await {
        let (mut slave, mut master) = (FrameClient::new(stream), master.connect().await);
        while let Some(request) = slave.read().await {
            let (code, opaque) = (request.code, request.opaque);
            let mut response = master.call(request).await;
            if expires_at.take_if(|expires_at| *expires_at == code).is_some() {
                expire_all(&mut master, &env.clock).await;
            }
            response.opaque = opaque;
            let mut bytes = bytes::BytesMut::new();
            response.encode(&mut bytes);
            // The slave may have given up this connection.
            let _ = slave.try_write(&bytes).await;
        }
    }
}

async fn proxy_log(listener: &TcpListener, master: &TestBroker) {
    while let Ok((mut slave, _)) = listener.accept().await {
        let mut master = TcpStream::connect(port_for_slaves(master.address)).await.unwrap();
        let _ = copy_bidirectional(&mut slave, &mut master).await;
    }
}

#[tokio::test]
async fn a_new_slave_continues_the_queues_that_expire_while_it_connects() {
    let (log_start, queue_starts) = (request::GET_BROKER_RUNTIME_INFO, request::GET_QUEUE_RANGES);
    for (expired_before, code) in [(0, log_start), (1, log_start), (1, queue_starts)] {
        let env = BrokerEnv::new();
        let master = master(&env, &format!("{SYNC}{SETTINGS}")).await;
        let mut client = master.connect().await;
        for _ in 0..expired_before {
            client.send(SendBuilder::to("T")).await;
            expire_all(&mut client, &env.clock).await;
        }
        client.send(SendBuilder::to("T")).await;
        let (requests, log) = super::listen_as_master().await;
        let settings = format!("{SETTINGS}brokerRole=SLAVE\nbrokerId=1\nhaMasterAddress={}", log.local_addr().unwrap());
        let slave = BrokerEnv::new().start_with(|config| assert_eq!(config.apply(&settings).unwrap(), [])).await;
        let copied = async {
            in_sync(&master, 1).await;
            all_copied(&master).await;
        };
        tokio::select! {
            () = Box::pin(proxy_requests(&requests, &master, &env, code)) => panic!("the proxy has failed"),
            () = proxy_log(&log, &master) => panic!("the proxy has failed"),
            () = copied => {}
        }
        let end = slave.connect().await.max_offset("T", 0).await;
        assert_eq!(end, expired_before + 1, "{expired_before} expired before, and one after request {code}");
    }
}

#[tokio::test]
async fn a_new_slave_continues_a_deleted_topic_of_which_only_some_queues_have_expired() {
    let (of_master, of_slave) = (BrokerEnv::new(), BrokerEnv::new());
    let master = master(&of_master, &format!("{SYNC}{SETTINGS}")).await;
    let mut client = master.connect().await;
    client.send(SendBuilder::to("T")).await;
    expire_all(&mut client, &of_master.clock).await;
    let mut other_queue = SendBuilder::to("T");
    other_queue.header.queue_id = 1;
    client.send(other_queue).await;
    call_ok(&mut client, delete("T")).await;
    let slave = slave(&of_slave, &master, SETTINGS).await;
    master.abandon().await;
    slave.stop().await.unwrap();

    let promoted = super::master(&of_slave, SETTINGS).await;
    let mut client = promoted.connect().await;
    assert_eq!([client.max_offset("T", 0).await, client.max_offset("T", 1).await], [1, 1]);
}

#[tokio::test]
async fn a_slave_serves_only_the_new_messages_of_a_topic_that_was_deleted_and_made_again_at_once() {
    for joins_late in [false, true] {
        let env = BrokerEnv::new();
        let master = master(&BrokerEnv::new(), &format!("{SYNC}{LONG_SLAVE_TIMEOUT}")).await;
        let early = if joins_late { None } else { Some(slave(&env, &master, "").await) };
        let mut client = master.connect().await;
        let send = |body: &'static str| SendBuilder::to("T").body(body).command();
        for request in [send("old"), send("old"), send("old"), delete("T"), send("a"), send("b")] {
            call_ok(&mut client, request).await;
        }
        let slave = if let Some(early) = early { early } else { slave(&env, &master, "").await };
        master.abandon().await;
        let new = (3, vec!["a".into(), "b".into()]);
        eventually("the slave serves only the new messages", async || content(&slave, "T").await == new).await;
        slave.stop().await.unwrap();

        let promoted = env.start().await;
        assert_eq!(content(&promoted, "T").await, new, "after the promotion");
        promoted.stop().await.unwrap();

        env.backend.remove("checkback/queues").unwrap();
        env.backend.remove("consumequeue/T/0/00000000000000000000").unwrap();
        mq_store::rebuild(env.backend.clone(), &mq_store::StoreOptions::default(), false).unwrap();
        assert_eq!(content(&env.start().await, "T").await, new, "from the log alone");
    }
}
