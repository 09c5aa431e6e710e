//! Tests with many requests at once: none is lost, woken late or blocked for ever.

use std::time::Duration;

use mq_protocol::codes::response;

use crate::harness::{BrokerEnv, Client, ENDLESS_HOLD, PullBuilder, SendBuilder, pulled};

#[tokio::test]
async fn a_message_that_comes_while_a_pull_is_being_held_wakes_it() {
    let broker = BrokerEnv::new().start().await;
    let mut reader = broker.connect().await;
    let mut writer = broker.connect().await;
    writer.send(SendBuilder::to("T")).await;
    for round in 1..=400 {
        // Neither side waits for the other, so that the message arrives at any moment of the hold.
        let pull = PullBuilder::new("T", 0, round).waiting(ENDLESS_HOLD);
        let (response, _) = tokio::join!(reader.call(pull.command()), writer.send(SendBuilder::to("T")));
        assert_eq!(pulled(&response).0, response::SUCCESS, "round {round}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_message_of_many_writers_is_read_once_and_in_each_writers_order() {
    const WRITERS: u32 = 4;
    const EACH: u32 = 500;
    let broker = BrokerEnv::new().start().await;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let address = broker.address;
        writers.spawn(async move {
            let mut client = Client::connect(address).await;
            let mut opaques = std::collections::VecDeque::new();
            for n in 0..EACH {
                opaques.push_back(client.post(SendBuilder::to("T").body(format!("{writer} {n}")).command()).await);
                if opaques.len() == 64 {
                    let response = client.response(opaques.pop_front().unwrap()).await;
                    assert_eq!(response.code, response::SUCCESS);
                }
            }
            for opaque in opaques {
                assert_eq!(client.response(opaque).await.code, response::SUCCESS);
            }
        });
    }
    let mut reader = broker.connect().await;
    reader.send(SendBuilder::to("T").body("first")).await;
    let mut next_of = vec![0; WRITERS as usize];
    let mut next = 0;
    let mut read = 0;
    while read < WRITERS * EACH {
        let (code, then, .., bodies) =
            pulled(&reader.call(PullBuilder::new("T", 0, next).waiting(ENDLESS_HOLD).command()).await);
        assert_eq!(code, response::SUCCESS);
        next = then as i64;
        for body in bodies.iter().filter(|body| &body[..] != b"first") {
            let text = std::str::from_utf8(body).unwrap();
            let (writer, n) = text.split_once(' ').unwrap();
            let expected = &mut next_of[writer.parse::<usize>().unwrap()];
            assert_eq!(n.parse::<u32>().unwrap(), *expected, "order of writer {writer}");
            *expected += 1;
            read += 1;
        }
    }
    while let Some(writer) = writers.join_next().await {
        writer.unwrap();
    }
}

#[tokio::test]
async fn client_that_reads_no_responses_is_throttled_and_loses_none() {
    let broker = BrokerEnv::new().start().await;
    let mut slow = broker.connect().await;
    let mut other = broker.connect().await;
    slow.send(SendBuilder::to("T").body(vec![7; 200 << 10])).await;
    let mut opaques = Vec::new();
    for _ in 0..100 {
        // The responses have 20 MiB in all, far more than one connection may have unsent.
        opaques.push(slow.post(PullBuilder::new("T", 0, 0).command()).await);
    }
    assert_eq!(other.send(SendBuilder::to("T")).await.queue_offset.0, 1, "others go on");
    for opaque in opaques {
        assert_eq!(pulled(&slow.response(opaque).await).4[0].len(), 200 << 10);
    }
}

#[tokio::test]
async fn with_asynchronous_flushing_half_messages_still_wait_for_the_disk_but_not_for_the_interval() {
    let broker = BrokerEnv::new()
        .start_with(|config| {
            config.flush_disk_type = mq_broker::FlushDiskType::Async;
            config.flush_interval = Duration::from_secs(3600);
        })
        .await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    let half = client.send(SendBuilder::to("T").half("K")).await;
    let end = crate::harness::end(&half, "producers", mq_protocol::sys_flag::TRANSACTION_COMMIT);
    assert_eq!(client.call(end).await.code, response::SUCCESS);
    // Another thread may make the message visible a moment after the response.
    assert_eq!(client.pull(PullBuilder::new("T", 0, 1).waiting(ENDLESS_HOLD)).await.len(), 1);
    broker.stop().await.unwrap();
}
