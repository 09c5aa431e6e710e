//! What a master knows besides messages reaches its successors through the log.

use mq_protocol::body::{self, LockBatchRequestBody, LockedQueues, MessageQueue};
use mq_protocol::header::OffsetResponse;
use mq_test_support::{equal, eventually};

use super::*;
use crate::cluster::{placement_in, placement_request};
use crate::harness::{SendBuilder, commit_offset, query_offset};
use crate::retention::HOUR;
use crate::settings::update;
use crate::topics_and_groups::{create, delete, group as put_group, read};
use crate::{pop, rewinds};

fn reset(to: i64) -> Command {
    commit_offset("g", "T", 0, to)
}

async fn offset(client: &mut Client) -> u64 {
    call_ok(client, query_offset("g", "T", 0, Some(false))).await.header::<OffsetResponse>().unwrap().offset.0
}

async fn locks(client: &mut Client, client_id: &str) -> bool {
    let mq_set = vec![MessageQueue { topic: "T".into(), broker_name: NAME.into(), queue_id: 0 }];
    let batch = LockBatchRequestBody {
        client_id: client_id.into(),
        consumer_group: "g".into(),
        mq_set,
        only_this_broker: false,
    };
    let response = call_ok(client, Command::request(request::LOCK_BATCH_MQ).with_body(to_json(&batch))).await;
    !body::from_json::<LockedQueues>("locks", &response.body).unwrap().locked.is_empty()
}

#[tokio::test]
async fn placement_survives_an_immediate_failover() {
    let mut group = Group::start("").await;
    let master = group.in_sync(3).await;
    let mut client = group.connect(master).await;
    for request in [create("T", 3, 6, ""), placement_request(true)] {
        call_ok(&mut client, request).await;
    }
    group.kill(master).await;
    let mut client = group.connect(others(master)[0]).await;
    assert_eq!(placement_in(&call_ok(&mut client, placement_request(false)).await), Some(format!("{NAME}:3")));
}

#[tokio::test]
async fn acknowledged_table_changes_survive_an_immediate_failover() {
    let mut group = Group::start("").await;
    let mut client = group.connect(0).await;
    for request in [
        put_group("g", 3),
        SendBuilder::to("T").command(),
        SendBuilder::to("T").command(),
        SendBuilder::to("Again").body("old").command(),
    ] {
        call_ok(&mut client, request).await;
    }
    let mut then_die = async |requests: Vec<Command>, owner: Option<&str>| {
        let master = group.in_sync(3).await;
        let mut client = group.connect(master).await;
        for request in requests {
            call_ok(&mut client, request).await;
        }
        if let Some(owner) = owner {
            assert!(locks(&mut client, owner).await);
        }
        group.kill(master).await;
        group.power_on(master);
        group.connect(others(master)[0]).await
    };
    let mut client = then_die(vec![reset(2), reset(1)], None).await;
    assert_eq!(offset(&mut client).await, 1);
    let mut client =
        then_die(vec![delete("Again"), SendBuilder::to("Again").body("new").command(), create("Made", 3, 6, "")], None)
            .await;
    call_ok(&mut client, read("Made")).await;
    assert_eq!(distinct_bodies(&mut client, "Again").await, ["new"]);
    let mut client = then_die(vec![delete("Made")], Some("one")).await;
    assert_eq!(
        call_with_retry(&mut client, read("Made")).await.code,
        response::TOPIC_NOT_EXIST,
        "a deleted topic is back"
    );
    assert_eq!(distinct_bodies(&mut client, "Again").await, ["new"], "also after a start");
    assert_eq!([locks(&mut client, "two").await, locks(&mut client, "one").await], [false, true]);
}

#[tokio::test]
async fn delays_timers_and_pops_come_once_through_changes_of_master() {
    let mut group = Group::start("messageDelayLevel=10s 100s\n").await;
    let mut client = group.connect(0).await;
    let later = |topic, body: &'static str, name, value: &'static str| {
        SendBuilder::to(topic).body(body).property("UNIQ_KEY", body).property(name, value)
    };
    for send in [
        later("Level", "soon", "DELAY", "1"),
        later("Level", "late", "DELAY", "2"),
        later("Timer", "soon", "TIMER_DELAY_SEC", "10"),
        later("Timer", "late", "TIMER_DELAY_SEC", "100"),
        SendBuilder::to("Pop").body("done"),
    ] {
        call_ok(&mut client, send.command()).await;
    }
    call_ok(&mut client, put_group("poppers", 16)).await;
    let pop_request = pop::waiting(pop::pop("poppers", "Pop"));
    for popped in pop::messages(&pop_request, &call_ok(&mut client, pop::command(&pop_request)).await) {
        call_ok(&mut client, popped.ack()).await;
    }
    // A repeated send may have stored a message twice, and then both copies are delivered.
    let stored = [
        client.max_offset("SCHEDULE_TOPIC_XXXX", 0).await + client.max_offset("SCHEDULE_TOPIC_XXXX", 1).await,
        client.max_offset("rmq_sys_wheel_timer", 0).await,
    ];
    for (seconds, delivered) in [(20, &["soon"][..]), (100, &["soon", "late"])] {
        let master = group.in_sync(3).await;
        let mut client = group.connect(others(master)[0]).await;
        group.clock.advance(Duration::from_secs(seconds));
        for topic in ["Level", "Timer"] {
            eventually("the messages are delivered", async || distinct_bodies(&mut client, topic).await == delivered)
                .await;
        }
        group.kill(master).await;
        group.power_on(master);
    }
    let mut client = group.connect(group.in_sync(3).await).await;
    // What was delivered twice would come before these.
    for send in [
        later("Level", "last", "DELAY", "2"),
        later("Timer", "last", "TIMER_DELAY_SEC", "10"),
        SendBuilder::to("Pop").body("last"),
    ] {
        call_ok(&mut client, send.command()).await;
    }
    group.clock.advance(Duration::from_secs(120));
    for (topic, stored) in ["Level", "Timer"].into_iter().zip(stored) {
        eventually("the last message is delivered", async || {
            equal(bodies(&mut client, topic).await.last().unwrap(), "last")
        })
        .await;
        assert_eq!(
            bodies(&mut client, topic).await.iter().filter(|body| *body != "last").count() as u64,
            stored,
            "{topic}"
        );
    }
    let pop_request = pop::waiting(pop::pop("poppers", "Pop"));
    let popped = pop::messages(&pop_request, &call_ok(&mut client, pop::command(&pop_request)).await);
    assert!(popped.iter().all(|popped| popped.body() == "last"), "an acknowledged message has come again");
}

#[tokio::test]
async fn a_new_replica_gets_the_tables_although_the_files_that_made_them_are_gone() {
    let mut group = Group::start("fileReservedTime=1\ncleanResourceInterval=86400000\n").await;
    let mut client = group.connect(0).await;
    for request in [create("Early", 3, 6, ""), put_group("g", 3), SendBuilder::to("T").command(), reset(1)] {
        call_ok(&mut client, request).await;
    }
    let [new, _] = others(group.in_sync(3).await);
    group.kill(new).await;
    group.wipe(new);
    for machine in others(new) {
        let mut client = group.connect(machine).await;
        eventually("the first log file expires", async || {
            call_ok(&mut client, SendBuilder::to("Fill").body(vec![7; 32 << 10]).command()).await;
            group.clock.advance(HOUR);
            group.clean_logs().await;
            group.status(machine).is_some_and(|status| status.min.0 > 0)
        })
        .await;
    }
    group.power_on(new);
    group.in_sync(3).await;
    group.transfer(new).await;
    let mut client = group.connect(new).await;
    assert!(group.status(new).unwrap().min.0 > 0);
    call_ok(&mut client, read("Early")).await;
    assert_eq!(offset(&mut client).await, 1);
}

#[tokio::test]
async fn a_long_level_and_a_short_one_wait_for_their_time_at_a_master_whose_clock_is_behind() {
    let mut group = Group::prepare(1, "messageDelayLevel=30m 15d 0s\n").await;
    let behind = Arc::new(ManualClock::at(START));
    group.clock.set(START.plus(Duration::from_secs(10)));
    group.machines[1].clock = behind.clone();
    group.bootstrap().await;
    group.transfer(0).await;
    let mut client = group.connect(0).await;
    let delayed = |topic, level: &'static str| SendBuilder::to(topic).property("DELAY", level).command();
    for send in [delayed("Short", "1"), delayed("Long", "2")] {
        call_ok(&mut client, send).await;
    }
    // A repeated send may have stored a message twice, and then both copies are delivered.
    let stored = [client.max_offset("SCHEDULE_TOPIC_XXXX", 0).await, client.max_offset("SCHEDULE_TOPIC_XXXX", 1).await];
    group.transfer(1).await;
    let mut client = group.connect(1).await;
    call_ok(&mut client, delayed("Marker", "3")).await;
    eventually("the marker is delivered", async || client.max_offset("Marker", 0).await > 0).await;
    for ((topic, stored), wait) in ["Short", "Long"].into_iter().zip(stored).zip([HOUR, HOUR * 24 * 15]) {
        assert_eq!(client.max_offset(topic, 0).await, 0, "{topic}");
        [&group.clock, &behind].iter().for_each(|clock| clock.advance(wait));
        eventually("the messages are stored", async || client.max_offset(topic, 0).await >= stored).await;
        assert_eq!(client.max_offset(topic, 0).await, stored, "{topic}");
    }
}

#[tokio::test]
async fn lowered_consumer_offset_survives_an_immediate_failover() {
    let mut group = Group::start("").await;
    let mut client = group.connect(0).await;
    for request in [put_group("g", 3), SendBuilder::to("T").command(), SendBuilder::to("T").command(), reset(2)] {
        call_ok(&mut client, request).await;
    }
    // An election in between makes the new master forget the pull.
    eventually("the commit is accepted", async || {
        call_ok(&mut client, rewinds::pull(0)).await;
        call_with_retry(&mut client, commit_offset("g", "T", 0, 1)).await.code == response::SUCCESS
    })
    .await;
    let master = group.in_sync(3).await;
    group.kill(master).await;
    assert_eq!(offset(&mut group.connect(others(master)[0]).await).await, 1);
}

#[tokio::test]
async fn a_restriction_holds_through_changes_of_master_until_an_operator_ends_it() {
    let mut group = Group::start("").await;
    for (permission, code) in [(4, response::NO_PERMISSION), (6, response::SUCCESS)] {
        let request = || update(format!("brokerPermission={permission}"));
        eventually("the master accepts the request", async || {
            let master = group.in_sync(3).await;
            group.connect(master).await.call(request()).await.code == response::SUCCESS
        })
        .await;
        let master = group.in_sync(3).await;
        group.kill(master).await;
        group.power_on(master);
        let mut client = group.connect(others(master)[0]).await;
        assert_eq!(call_with_retry(&mut client, SendBuilder::to("T").command()).await.code, code, "after a failover");
        group.in_sync(3).await;
        group.transfer(master).await;
        let mut client = group.connect(master).await;
        assert_eq!(call_with_retry(&mut client, SendBuilder::to("T").command()).await.code, code, "after a hand-over");
    }
}
