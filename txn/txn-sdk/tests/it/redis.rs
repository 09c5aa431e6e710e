//! A reservation in Redis as the truth about a transaction: reserve and check are one script each, as
//! docs/develop/rust.md shows them, on a real redis-server.

use std::time::Duration;

use mq_testkit::{process::workspace, redis::RedisServer};
use redis::{Script, aio::ConnectionManager};
use txn_sdk::{CheckRequest, CheckResponse, CustomChecker, TxnProducer, Verdict};

use crate::{
    fake_broker::FakeBroker,
    producer::{LONG, message},
};

/// `KEYS: what is reserved, what is left. ARGV: transaction id.`
const RESERVE: &str = "
if redis.call('HEXISTS', KEYS[1], ARGV[1]) == 1 then return redis.call('HGET', KEYS[1], ARGV[1]) end
if tonumber(redis.call('GET', KEYS[2]) or '0') < 1 then return 'sold out' end
redis.call('DECR', KEYS[2])
redis.call('HSET', KEYS[1], ARGV[1], 'reserved')
return 'reserved'
";

/// Responds to a checkback, with the keys of `RESERVE`. An id without a reservation is fenced off in the same step.
const CHECK: &str = "
redis.call('HSETNX', KEYS[1], ARGV[1], 'fenced')
return redis.call('HGET', KEYS[1], ARGV[1])
";

const KEYS: [&str; 2] = ["reservations", "left"];

async fn call(redis: &ConnectionManager, script: &str, id: impl ToString) -> redis::RedisResult<String> {
    let script = Script::new(script);
    script.key(KEYS[0]).key(KEYS[1]).arg(id.to_string()).invoke_async(&mut redis.clone()).await
}

async fn check_reservation(redis: ConnectionManager, request: CheckRequest) -> CheckResponse {
    match call(&redis, CHECK, request.transaction_id).await.as_deref() {
        Ok("reserved") => Verdict::Commit.into(),
        Ok("fenced") => Verdict::Rollback.into(),
        Ok(_) => Verdict::Unknown.into(),
        Err(_) => CheckResponse::Unavailable,
    }
}

async fn seller(broker: &FakeBroker, redis: &ConnectionManager) -> TxnProducer<CustomChecker> {
    let checker_connection = redis.clone();
    let builder = TxnProducer::builder(broker.address()).send_timeout(LONG).group("flash-sale").topics(["ORDER_PAID"]);
    builder.checker(move |request| check_reservation(checker_connection.clone(), request)).build().await.unwrap()
}

#[test]
fn the_page_shows_the_whole_scripts() {
    let page = std::fs::read_to_string(workspace().join("docs/develop/rust.md")).unwrap();
    for script in [RESERVE, CHECK] {
        assert!(page.contains(script.trim()), "docs/develop/rust.md has no longer:\n{script}");
    }
}

mod needs_redis {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs Redis"]
    async fn a_reservation_and_its_checkback_never_both_win() {
        let server = tokio::task::spawn_blocking(RedisServer::start).await.unwrap().unwrap();
        let client = redis::Client::open(server.url()).unwrap();
        let config = redis::aio::ConnectionManagerConfig::new()
            .set_response_timeout(Some(Duration::from_secs(60)))
            .set_number_of_retries(1);
        let redis = ConnectionManager::new_with_config(client, config).await.unwrap();
        let () = redis::cmd("SET").arg(KEYS[1]).arg(60).query_async(&mut redis.clone()).await.unwrap();
        let broker = FakeBroker::start().await;
        let txn = seller(&broker, &redis).await;
        txn.registered().await.unwrap();

        let (mut reserved, mut fenced) = (0, 0);
        for index in 0..80 {
            let pending = txn.begin_with(message()).await.unwrap();
            let id = pending.receipt().transaction_id;
            // The broker asks while the reservation is on its way, now and then before it.
            if index % 4 == 0 {
                broker.check(index).await;
            }
            let (done, request) = tokio::join!(call(&redis, RESERVE, id), broker.check(index));
            let expected = match done.unwrap().as_str() {
                "reserved" => {
                    pending.commit().await;
                    assert_eq!(broker.last().ends, [Verdict::Commit]);
                    reserved += 1;
                    Verdict::Commit
                }
                "fenced" => {
                    pending.leave_to_checkback(); // the checkback has told the broker
                    fenced += 1;
                    Verdict::Rollback
                }
                output_text => panic!("{output_text}"),
            };
            assert_eq!((request, broker.check(index).await), (expected, expected), "{index}");
        }
        assert!(reserved > 0 && fenced >= 20, "{reserved} reserved, {fenced} fenced");
        let left: i64 = redis::cmd("GET").arg(KEYS[1]).query_async(&mut redis.clone()).await.unwrap();
        assert_eq!((left + reserved, broker.published().len() as i64), (60, reserved));
        txn.shutdown().await;

        // Another instance responds for this one; while the store does not respond, the verdict is unknown.
        let other = seller(&broker, &redis).await;
        assert_eq!(broker.check(0).await, Verdict::Rollback, "it was asked before it reserved");
        drop(server);
        assert_eq!(broker.check(1).await, Verdict::Unknown);
        other.shutdown().await;
    }
}
