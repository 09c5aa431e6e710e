//! Tests of popped messages: their time, acknowledgements and changes, one by one and in batches.

use std::sync::Arc;

use mq_store::backend::CrashBackend;

use super::*;
use crate::needed::pop_all;
use crate::retention::{HOUR, MANUAL_CLEANUP, clean, fill};

#[tokio::test]
async fn only_unacknowledged_messages_are_redelivered() {
    for format in [HeaderFormat::Json, HeaderFormat::Binary] {
        let env = BrokerEnv::new();
        let broker = env.start().await;
        let mut client = member(&broker).await;
        client.format = format;
        send(&mut client, &["a", "b", "c"]).await;
        let first = popped(&mut client, &pop("g", "T")).await;
        assert_eq!(bodies(&first), ["a", "b", "c"]);
        assert!(first.iter().all(|message| message.tries() == 0 && message.handle.mark == PopTopicKind::Normal));
        call_ok(&mut client, first[0].ack()).await;
        call_ok(&mut client, first[2].ack()).await;
        env.clock.advance(INVISIBLE - Duration::from_millis(1));
        assert!(popped(&mut client, &pop("g", "T")).await.is_empty(), "not before its time");
        env.clock.advance(Duration::from_millis(1));
        let again = popped(&mut client, &waiting(pop("g", "T"))).await;
        assert_eq!((bodies(&again), again[0].tries(), again[0].handle.mark), (vec!["b"], 1, PopTopicKind::RetryV2));
        let again = &again[0].message.message;
        assert_eq!(again.property(name::FIRST_POP_TIME), Some(START.to_string().as_str()));
        assert_eq!(again.property(name::UNIQ_KEY), first[1].message.message.property(name::UNIQ_KEY));

        env.clock.advance(INVISIBLE);
        let third = popped(&mut client, &waiting(pop("g", "T"))).await;
        assert_eq!((bodies(&third), third[0].tries()), (vec!["b"], 2), "a retry is tried again in its own topic");
        call_ok(&mut client, third[0].ack()).await;
        env.clock.advance(INVISIBLE * 2);
        let nothing = PopMessage { poll_time: 500, ..pop("g", "T") };
        assert!(popped(&mut client, &nothing).await.is_empty());
    }
}

#[tokio::test]
async fn pop_returns_matching_messages_of_all_queues_and_skips_the_rest() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = member(&broker).await;
    for queue in 0..4 {
        for (tag, body) in [("x", "skipped"), ("a", "one"), ("b", "two")] {
            let mut message = SendBuilder::to("T").property("TAGS", tag).body(body);
            message.header.queue_id = queue;
            client.send(message).await;
        }
    }
    let all = PopMessage { exp: Some("a || b".into()), exp_type: Some("TAG".into()), ..pop("g", "T") };
    let one = PopMessage { queue_id: 2, ..all.clone() };
    assert_eq!(bodies(&popped(&mut client, &one).await), ["one", "two"]);
    let some = PopMessage { max_msg_nums: 3, ..all.clone() };
    let response = client.call(command(&some)).await;
    let header: PopMessageResponse = response.header().unwrap();
    assert_eq!((messages(&some, &response).len(), response.remark.as_deref()), (3, Some("FOUND")));
    assert!(header.rest_num > 0, "{header:?}");
    assert_eq!(popped(&mut client, &all).await.len(), 3);
    assert!(popped(&mut client, &all).await.is_empty());
    assert!(popped(&mut client, &pop("g", "T")).await.is_empty(), "what no filter wanted is passed over for good");
}

#[tokio::test]
async fn changed_invisible_time_replaces_the_receipt_handle() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = member(&broker).await;
    send(&mut client, &["later", "sooner", "done"]).await;
    let mut first = popped(&mut client, &pop("g", "T")).await;
    first.sort_by_key(|message| message.message.queue_offset);
    let response = call_ok(&mut client, first[0].change(INVISIBLE * 3)).await;
    let later = first[0].changed(&response);
    assert_ne!(later.handle.pop_time, first[0].handle.pop_time);
    let response = call_ok(&mut client, first[1].change(Duration::from_secs(1))).await;
    let sooner = first[1].changed(&response);
    let response = call_ok(&mut client, first[2].change(Duration::from_secs(1))).await;
    call_ok(&mut client, first[2].changed(&response).ack()).await;
    // The old handles are invalid now.
    call_ok(&mut client, first[0].ack()).await;
    call_ok(&mut client, first[1].ack()).await;

    env.clock.advance(Duration::from_secs(2));
    let again = popped(&mut client, &waiting(pop("g", "T"))).await;
    assert_eq!(bodies(&again), ["sooner"]);
    call_ok(&mut client, again[0].ack()).await;
    // This is too late: the message was delivered again with another handle, and acknowledged.
    let late = client.call(sooner.change(Duration::from_secs(1))).await.code;
    assert!([response::SUCCESS, response::NO_MESSAGE].contains(&late), "{late}");
    env.clock.advance(INVISIBLE * 3);
    let again = popped(&mut client, &waiting(pop("g", "T"))).await;
    assert_eq!(bodies(&again), ["later"]);
    call_ok(&mut client, again[0].ack()).await;
    env.clock.advance(INVISIBLE * 9);
    assert!(popped(&mut client, &PopMessage { poll_time: 500, ..pop("g", "T") }).await.is_empty());
}

#[tokio::test]
async fn a_batch_acknowledges_messages_of_several_queues() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = member(&broker).await;
    for queue in [0, 0, 0, 1] {
        let mut message = SendBuilder::to("T").body(format!("m{queue}"));
        message.header.queue_id = queue;
        client.send(message).await;
    }
    let first = popped(&mut client, &pop("g", "T")).await;
    let handle = |queue: u32| &first.iter().find(|popped| popped.handle.queue_id.0 == queue).unwrap().handle;
    let acks = |queue: u32, bits: &[u64]| BatchAck {
        consumer_group: "g".into(),
        topic: "T".into(),
        retry: "0".into(),
        start_offset: handle(queue).start_offset,
        queue_id: QueueId(queue),
        revive_qid: handle(queue).revive_qid,
        pop_time: handle(queue).pop_time,
        invisible_time: handle(queue).invisible_time,
        bits: bits.iter().copied().collect(),
    };
    // Offsets that the queue does not have are ignored.
    let batch = BatchAcks { broker_name: "broker-a".into(), acks: vec![acks(0, &[0, 2, 900]), acks(1, &[0])] };
    call_ok(&mut client, Command::request(request::BATCH_ACK_MESSAGE).with_body(body::to_json(&batch))).await;
    env.clock.advance(INVISIBLE);
    let again = popped(&mut client, &waiting(pop("g", "T"))).await;
    assert_eq!(again.iter().map(|popped| popped.message.queue_offset).collect::<Vec<_>>(), [QueueOffset(0)]);
    assert_eq!(bodies(&again), ["m0"]);
    let retried = BatchAcks { acks: vec![acks_of(&again[0])], ..batch };
    call_ok(&mut client, Command::request(request::BATCH_ACK_MESSAGE).with_body(body::to_json(&retried))).await;
    env.clock.advance(INVISIBLE);
    assert!(popped(&mut client, &PopMessage { poll_time: 500, ..pop("g", "T") }).await.is_empty());
}

#[tokio::test]
async fn ack_is_rejected_on_a_full_disk_and_can_be_retried() {
    let disk = CrashBackend::new();
    let env = BrokerEnv::on(Arc::new(disk.clone()));
    let broker = env.start_with(|config| config.commit_log_segment_bytes = 1 << 20).await;
    let mut client = member(&broker).await;
    send(&mut client, &["a"]).await;
    let first = popped(&mut client, &pop("g", "T")).await.remove(0);
    // Such a disk also rejects writes into the reserve, as a full copy-on-write file system does.
    disk.set_capacity(0);
    for request in [first.ack(), first.change(INVISIBLE)] {
        let rejected = client.call(request).await;
        let remark = rejected.remark.unwrap();
        assert_eq!(rejected.code, response::SERVICE_NOT_AVAILABLE, "{remark}");
        assert!(remark.contains("the disk is full") && remark.contains("of 0 bytes"), "{remark}");
    }
    disk.set_capacity(u64::MAX);
    call_ok(&mut client, first.ack()).await;
    env.clock.advance(INVISIBLE * 2);
    assert!(popped(&mut client, &PopMessage { poll_time: 500, ..pop("g", "T") }).await.is_empty(), "it is done");
}

#[tokio::test]
async fn a_message_whose_file_expires_after_the_pop_can_be_renewed_and_acknowledged() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| assert_eq!(config.apply(MANUAL_CLEANUP).unwrap(), [])).await;
    let mut client = member(&broker).await;
    for topic in ["plain", "plain", "ordered", "ordered"] {
        client.send(SendBuilder::to(topic)).await;
    }
    fill(&mut client, 40).await;
    env.clock.advance(HOUR * 26);
    let plain = popped(&mut client, &pop("g", "plain")).await;
    let ordered = popped(&mut client, &in_order(pop("g", "ordered"))).await;
    assert!(clean(&mut client).await > 0);
    for held in [plain, ordered] {
        let renewed = held[0].changed(&call_ok(&mut client, held[0].change(HOUR)).await);
        call_ok(&mut client, renewed.ack()).await;
        let batch = BatchAcks { broker_name: "broker-a".into(), acks: vec![acks_of(&held[1])] };
        call_ok(&mut client, Command::request(request::BATCH_ACK_MESSAGE).with_body(body::to_json(&batch))).await;
    }
    // An orderly queue gives this message only if both acknowledgements have counted.
    client.send(SendBuilder::to("ordered").body("next")).await;
    assert_eq!(bodies(&popped(&mut client, &in_order(pop("g", "ordered"))).await), ["next"]);
}

#[tokio::test]
async fn popped_messages_come_again_however_long_their_files_have_been_expired() {
    let env = BrokerEnv::new();
    let broker = env.start_with(|config| assert_eq!(config.apply(MANUAL_CLEANUP).unwrap(), [])).await;
    let mut client = member(&broker).await;
    // At the pop, the first file has been expired for 25 hours and the second for 23.
    for (body, pause) in [("first", HOUR * 2), ("second", HOUR * 24)] {
        client.send(SendBuilder::to("popped").body(body)).await;
        fill(&mut client, 40).await;
        env.clock.advance(pause);
    }
    assert_eq!(bodies(&popped(&mut client, &pop("g", "popped")).await), ["first", "second"]);
    assert!(clean(&mut client).await > 0);
    env.clock.advance(INVISIBLE);
    assert_eq!(pop_all(&mut client, "g", "popped", 2).await, ["first", "second"]);
}
