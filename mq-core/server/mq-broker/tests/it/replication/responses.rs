//! Tests of the responses of a master, and of their timing. The test speaks for the slave, so that it decides what is acknowledged.

use std::time::Duration;

use mq_protocol::codes::response::{FLUSH_SLAVE_TIMEOUT, PULL_NOT_FOUND, SERVICE_NOT_AVAILABLE, SUCCESS};
use mq_protocol::header::SendMessageResponse;
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use mq_test_support::{equal, eventually};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::harness::{SendBuilder, end};
use crate::{pop, retention};

struct FakeSlave(TcpStream);

impl FakeSlave {
    async fn open(master: &TestBroker, end: u64) -> Self {
        let mut link = Self(TcpStream::connect(port_for_slaves(master.address)).await.unwrap());
        link.acknowledge(end).await;
        link
    }

    async fn in_sync(master: &TestBroker) -> Self {
        let link = Self::open(master, 0).await;
        in_sync(master, 1).await;
        link
    }

    /// Returns the end of the next frame that has bytes. `None`: the master has closed the connection.
    async fn frame(&mut self) -> Option<u64> {
        loop {
            let (at, size) = (self.0.read_u64().await.ok()?, self.0.read_u32().await.ok()?);
            if self.0.read_exact(&mut vec![0; size as usize]).await.ok()? > 0 {
                return Some(at + u64::from(size));
            }
        }
    }

    async fn acknowledge(&mut self, end: u64) {
        self.0.write_u64(end).await.unwrap();
    }

    async fn acknowledge_next(&mut self) {
        let end = self.frame().await.unwrap();
        self.acknowledge(end).await;
    }
}

#[tokio::test]
async fn sync_master_responds_and_serves_a_message_once_its_slave_has_all_of_it() {
    for flush in ["SYNC_FLUSH", "ASYNC_FLUSH"] {
        let master = master(&BrokerEnv::new(), &format!("{SYNC}flushDiskType={flush}")).await;
        let (mut link, mut client) = (FakeSlave::in_sync(&master).await, master.connect().await);
        let send = client.post(SendBuilder::to("T").command()).await;
        let end = link.frame().await.unwrap();
        link.acknowledge(end - 1).await;
        eventually("the slave lags by one byte", async || equal(status(&master).await.ha_connection_info[0].diff, 1))
            .await;
        assert_eq!((client.max_offset("T", 0).await, client.has_response(send)), (0, false));
        let (code, next, ..) = pulled(&client.call(PullBuilder::new("T", 0, 1).command()).await);
        assert_eq!((code, next), (PULL_NOT_FOUND, 1), "a reader that has the message from the slave is not set back");
        link.acknowledge(end).await;
        assert_eq!((client.response(send).await.code, client.max_offset("T", 0).await), (SUCCESS, 1));
    }
}

#[tokio::test]
async fn the_settings_decide_about_sends_once_the_slave_is_gone_or_silent() {
    for is_gone in [true, false] {
        for (settings, code, remarks, visible) in [
            ("inSyncReplicas=1", SUCCESS, ["", ""], 2),
            ("inSyncReplicas=auto", FLUSH_SLAVE_TIMEOUT, ["inSyncReplicas"; 2], 2),
            ("inSyncReplicas=auto\nenableAutoInSyncReplicas=true", SUCCESS, ["", ""], 2),
            ("inSyncReplicas=2", FLUSH_SLAVE_TIMEOUT, ["inSyncReplicas"; 2], 2),
            ("inSyncReplicas=2\nenableAutoInSyncReplicas=true", SUCCESS, ["", ""], 2),
            (
                "inSyncReplicas=3\nenableAutoInSyncReplicas=true\nminInSyncReplicas=2\nslaveTimeout=50",
                SERVICE_NOT_AVAILABLE,
                ["[IN_DOUBT]", "minInSyncReplicas"],
                0,
            ),
            ("minInSyncReplicas=2\nslaveTimeout=50", SERVICE_NOT_AVAILABLE, ["[IN_DOUBT]", "minInSyncReplicas"], 0),
        ] {
            let env = BrokerEnv::new();
            let master = master(&env, &format!("{SYNC}{settings}")).await;
            let (mut link, mut client) = (FakeSlave::in_sync(&master).await, master.connect().await);
            let waiting = client.post(SendBuilder::to("T").command()).await;
            link.frame().await.unwrap();
            if is_gone {
                link.0.shutdown().await.unwrap()
            } else {
                env.clock.advance(Duration::from_millis(1001))
            }
            let first = client.response(waiting).await;
            in_sync(&master, 0).await;
            for (response, remark) in
                [first, client.call(SendBuilder::to("T").command()).await].into_iter().zip(remarks)
            {
                assert_eq!(
                    (response.code, response.header::<SendMessageResponse>().is_ok()),
                    (code, visible > 0),
                    "{settings}"
                );
                assert!(response.remark.unwrap_or_default().contains(remark), "{settings}");
            }
            assert_eq!(client.max_offset("T", 0).await, visible, "{settings}");
            assert_eq!(client.call(SendBuilder::to("T").half("key").command()).await.code, code, "a half, {settings}");
        }
    }
}

#[tokio::test]
async fn a_master_waits_for_both_of_two_slaves_and_goes_on_with_one_but_not_with_none() {
    let master = master(&BrokerEnv::new(), &format!("{SYNC}inSyncReplicas=2\nminInSyncReplicas=2")).await;
    let mut first = FakeSlave::in_sync(&master).await;
    let mut second = FakeSlave::open(&master, 0).await;
    in_sync(&master, 2).await;
    let mut client = master.connect().await;
    let send = client.post(SendBuilder::to("T").command()).await;
    first.acknowledge_next().await;
    eventually("a slave has acknowledged", async || {
        status(&master).await.ha_connection_info.iter().any(|slave| slave.slave_ack_offset > 0)
    })
    .await;
    assert_eq!((client.max_offset("T", 0).await, client.has_response(send)), (0, false));
    second.acknowledge_next().await;
    assert_eq!(client.response(send).await.code, SUCCESS);

    drop(first);
    in_sync(&master, 1).await;
    tokio::join!(client.send(SendBuilder::to("T")), second.acknowledge_next());
    drop(second);
    in_sync(&master, 0).await;
    for code in [request::SEND_MESSAGE, request::POP_MESSAGE, request::CONSUMER_SEND_MSG_BACK] {
        assert_rejected(&client.call(Command::request(code)).await, SERVICE_NOT_AVAILABLE, "minInSyncReplicas");
    }
    assert_eq!(bodies(&mut client, "T", 2).await.len(), 2, "pulls go on");
}

#[tokio::test]
async fn a_master_keeps_expired_files_until_its_connected_slave_has_them() {
    let env = BrokerEnv::new();
    let master = master(&env, retention::MANUAL_CLEANUP).await;
    let mut link = FakeSlave::in_sync(&master).await;
    let mut client = master.connect().await;
    retention::fill(&mut client, 40).await;
    env.clock.advance(retention::HOUR);
    assert_eq!(retention::clean(&mut client).await, 0);
    let end = status(&master).await.master_commit_log_max_offset.cast_unsigned();
    while link.frame().await.unwrap() < end {}
    link.acknowledge(end).await;
    all_copied(&master).await;
    assert!(retention::clean(&mut client).await > 0);
}

#[tokio::test]
async fn async_master_does_not_wait_and_its_metrics_report_the_lag() {
    let env = BrokerEnv::new();
    let master = master(&env, "").await;
    let mut link = FakeSlave::in_sync(&master).await;
    master.connect().await.send(SendBuilder::to("T")).await;
    let end = link.frame().await.unwrap();
    env.clock.advance(Duration::from_millis(1500));
    let metrics = master.metrics();
    for (name, value) in [("slave_lag_bytes", end), ("slave_lag_milliseconds", 1500), ("in_sync_replicas", 1)] {
        let line = metrics.lines().find(|line| line.starts_with(&format!("checkback_{name}"))).unwrap();
        assert!(line.ends_with(&format!(" {value}")), "{line}");
    }
}

#[tokio::test]
async fn a_slave_that_only_compares_its_log_acknowledges_nothing() {
    let master = master(&BrokerEnv::new(), &format!("{SYNC}minInSyncReplicas=2")).await;
    let (mut link, mut client) = (FakeSlave::in_sync(&master).await, master.connect().await);
    client.post(SendBuilder::to("T").command()).await;
    let end = link.frame().await.unwrap();
    drop(link);
    eventually("the slave is gone", async || status(&master).await.ha_connection_info.is_empty()).await;

    let mut comparing = FakeSlave::open(&master, end).await;
    eventually("the slave is connected", async || !status(&master).await.ha_connection_info.is_empty()).await;
    assert_eq!(status(&master).await.ha_connection_info[0].slave_ack_offset, 0);
    assert_eq!(client.max_offset("T", 0).await, 0);
    comparing.acknowledge(end).await;
    eventually("the message is visible", async || equal(client.max_offset("T", 0).await, 1)).await;
}

#[tokio::test]
async fn a_slave_that_claims_more_than_there_is_is_disconnected() {
    let master = master(&BrokerEnv::new(), SYNC).await;
    assert_eq!(FakeSlave::open(&master, 1).await.frame().await, None);
    let mut link = FakeSlave::in_sync(&master).await;
    link.acknowledge(1).await;
    assert_eq!(link.frame().await, None);
    in_sync(&master, 0).await;
}

#[tokio::test]
async fn half_message_of_a_failed_send_is_checked_once_a_slave_has_it() {
    let env = BrokerEnv::new();
    let master = master(&env, &format!("{SYNC}minInSyncReplicas=2\nslaveTimeout=50\ntransactionTimeOut=0")).await;
    let (mut link, mut client) = (FakeSlave::in_sync(&master).await, master.connect().await);
    client.heartbeat("me", &["producers"], &[]).await;
    assert_rejected(
        &client.call(SendBuilder::to("T").half("key").command()).await,
        SERVICE_NOT_AVAILABLE,
        "slaveTimeout",
    );
    link.acknowledge_next().await;
    client.request(request::CHECK_TRANSACTION_STATE).await;
}

#[tokio::test]
async fn a_restarted_master_hides_what_no_slave_has_confirmed_and_decides_and_delivers_nothing_twice() {
    let (env, settings) = (BrokerEnv::new(), format!("{SYNC}minInSyncReplicas=2\nhaMaxTimeSlaveNotCatchup=600000"));
    let first = master(&env, &settings).await;
    let (mut link, mut client) = (FakeSlave::in_sync(&first).await, first.connect().await);
    let later = |body, name, value| SendBuilder::to("T").body(body).property("UNIQ_KEY", body).property(name, value);
    tokio::join!(client.send(later("level", "DELAY", "1")), link.acknowledge_next());
    tokio::join!(client.send(later("timer", "TIMER_DELAY_SEC", "2")), link.acknowledge_next());
    let (half, ()) = tokio::join!(client.send(SendBuilder::to("T").half("key").body("paid")), link.acknowledge_next());
    client.post(end(&half, "producers", TRANSACTION_COMMIT)).await;
    link.frame().await.unwrap();
    for _ in 0..2 {
        env.clock.advance(Duration::from_secs(1));
        link.frame().await.unwrap();
    }
    first.abandon().await;
    env.wait_unlocked().await;

    let second = master(&env, &settings).await;
    let mut client = second.connect().await;
    let contrary = || end(&half, "producers", TRANSACTION_ROLLBACK);
    assert_eq!(client.max_offset("T", 0).await, 0);
    assert_rejected(&client.call(contrary()).await, SERVICE_NOT_AVAILABLE, "has restarted");
    let _slave = slave(&BrokerEnv::new(), &second, "").await;
    eventually("the verdict is decided", async || client.call(contrary()).await.code != SERVICE_NOT_AVAILABLE).await;
    assert!(client.call(contrary()).await.remark.unwrap().contains("committed"));
    for (count, send) in (4..).zip([later("level 2", "DELAY", "1"), later("timer 2", "TIMER_DELAY_SEC", "1")]) {
        client.send(send).await;
        env.clock.advance(Duration::from_secs(1));
        bodies(&mut client, "T", count).await;
    }
    assert_eq!(bodies(&mut client, "T", 5).await, ["paid", "level", "timer", "level 2", "timer 2"]);
}

#[tokio::test]
async fn an_operators_verdict_that_no_slave_confirms_in_time_is_audited_as_in_doubt() {
    let env = BrokerEnv::new();
    let settings = format!("{SYNC}minInSyncReplicas=2\nhaMaxTimeSlaveNotCatchup=600000\nslaveTimeout=50");
    let master = master(&env, &settings).await;
    let (mut link, mut client) = (FakeSlave::in_sync(&master).await, master.connect().await);
    // The send may time out as well. Its half message is stored either way.
    tokio::join!(client.call(SendBuilder::to("T").half("key").command()), link.acknowledge_next());
    eventually("the half message is visible", async || equal(client.max_offset(mq_protocol::topic::HALF, 0).await, 1))
        .await;
    let verdict = Some(body::TxnVerdict::Commit);
    let action =
        body::TxnActionRequest { half: Some(0), confirm: "key".into(), verdict, ..body::TxnActionRequest::default() };
    let response = client.call(Command::request(request::TXN_RESOLVE).with_body(body::to_json(&action))).await;
    assert_rejected(&response, response::FLUSH_DISK_TIMEOUT, "in doubt");
    let audit = std::fs::read_to_string(env.directory.path().join("checkback/audit.jsonl")).unwrap();
    assert!(audit.lines().last().unwrap().contains(r#""outcome":"in doubt: "#), "{audit}");
    link.acknowledge_next().await;
    assert_eq!(bodies(&mut client, "T", 1).await.len(), 1);
}

#[tokio::test]
async fn the_time_that_a_pop_was_held_does_not_count_as_a_wait_for_slaves() {
    let limit = Duration::from_secs(3);
    let master = master(&BrokerEnv::new(), &format!("{SYNC}slaveTimeout={}", limit.as_millis())).await;
    let (mut consumer, mut producer) = (master.connect().await, master.connect().await);
    producer.send(SendBuilder::to("T")).await;
    consumer.heartbeat("me", &[], &[("poppers", "T", "*")]).await;
    let held = pop::command(&pop::waiting(pop::pop("poppers", "T")));
    assert_eq!(consumer.call(held.clone()).await.code, SUCCESS);
    let _slave = slave(&BrokerEnv::new(), &master, "").await;
    let held = consumer.post(held).await;
    tokio::time::sleep(limit + limit / 10).await;
    producer.send(SendBuilder::to("T")).await;
    assert_eq!(consumer.response(held).await.code, SUCCESS);
}

#[tokio::test]
async fn reply_reports_that_it_has_too_few_copies() {
    for (wanted, code) in [(1, SUCCESS), (2, FLUSH_SLAVE_TIMEOUT)] {
        let master = master(&BrokerEnv::new(), &format!("{SYNC}inSyncReplicas={wanted}")).await;
        let mut requester = master.connect().await;
        requester.heartbeat("asker@1", &["askers"], &[]).await;
        let mut responder = master.connect().await;
        let reply = SendBuilder::to("DefaultCluster_REPLY_TOPIC").property("REPLY_TO_CLIENT", "asker@1").command();
        let reply = responder.post(Command { code: request::SEND_REPLY_MESSAGE_V2, ..reply }).await;
        let pushed = requester.request(request::PUSH_REPLY_MESSAGE_TO_CLIENT).await;
        requester.respond(pushed.response(SUCCESS)).await;
        assert_eq!(responder.response(reply).await.code, code, "inSyncReplicas={wanted}");
    }
}

#[tokio::test]
async fn metrics_count_receipts_with_too_few_copies_under_their_response_code() {
    let env = BrokerEnv::new();
    let master = env
        .start_with(|config| {
            assert_eq!(config.apply(&format!("{SYNC}inSyncReplicas=2")).unwrap(), []);
            config.metrics_enabled = true;
        })
        .await;
    let (mut requester, mut responder) = (master.connect().await, master.connect().await);
    requester.heartbeat("asker@1", &["askers"], &[]).await;
    let send = responder.call(SendBuilder::to("T").command()).await;
    let reply = SendBuilder::to("DefaultCluster_REPLY_TOPIC").property("REPLY_TO_CLIENT", "asker@1").command();
    let reply = responder.post(Command { code: request::SEND_REPLY_MESSAGE_V2, ..reply }).await;
    let pushed = requester.request(request::PUSH_REPLY_MESSAGE_TO_CLIENT).await;
    requester.respond(pushed.response(SUCCESS)).await;
    assert_eq!([send.code, responder.response(reply).await.code], [FLUSH_SLAVE_TIMEOUT; 2]);
    let metrics = master.metrics();
    for name in ["send_message_v2", "send_reply_message_v2"] {
        let has_row = |code: &str| metrics.contains(&format!(r#"request_code="{name}",response_code="{code}""#));
        assert!(has_row("flush_slave_timeout") && !has_row("success"), "{name} in\n{metrics}");
    }
}
