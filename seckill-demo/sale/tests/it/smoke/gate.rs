//! Runs the gate's scripts on a real Redis: admission, answers to checkbacks, and returned units.

use flash_sale::gate::{
    GateBuildError, GatePhase, GatePurchaseRecord, GateRejection, GateStatus, RedisStockGate, ReservationOutcome,
    SettleReservationResult,
};
use mq_client::Verdict;
use mq_testkit::redis::RedisServer;
use shop_platform::events::Purchase;
use shop_platform::sales::{GateStockSnapshot, OrderState, SaleOrder, sale};
use tokio::task::JoinSet;

pub(crate) fn plan(epoch: i64, initial: i64, per_user: i64, orders: Vec<SaleOrder>) -> GateStockSnapshot {
    let taken: i64 = orders.iter().filter(|it| it.state != OrderState::Closed).map(|it| it.quantity).sum();
    GateStockSnapshot {
        sale: sale::Model {
            id: "s1".into(),
            product: "phone".into(),
            unit_price_minor: 1,
            currency: "CNY".into(),
            per_user,
            initial_units: initial,
            left_units: initial - taken,
            epoch,
            ..sale::Model::default()
        },
        orders,
    }
}

/// Builds the gate and opens it, as the reconciler does.
pub(crate) async fn open(gate: &RedisStockGate, plan: GateStockSnapshot) -> Result<(), GateBuildError> {
    let claim = gate.claim("s1", plan.sale.epoch - 1).await?;
    gate.build(&claim, &plan, GatePhase::Open).await
}

pub(crate) fn purchase(id: &str, user: &str, quantity: i64, epoch: i64) -> Purchase {
    Purchase { purchase_id: id.into(), sale_id: "s1".into(), user_id: user.into(), quantity, epoch }
}

async fn reserve(gate: &RedisStockGate, id: &str, user: &str, quantity: i64) -> Result<(), GateRejection> {
    gate.reserve(&purchase(id, user, quantity, 1)).await.unwrap()
}

async fn check(gate: &RedisStockGate, id: &str) -> Verdict {
    gate.check(&purchase(id, "anyone", 1, 1)).await.unwrap()
}

/// Sold, reserved, left.
async fn counts(gate: &RedisStockGate) -> (i64, i64, i64) {
    let status = gate.status("s1").await.unwrap().unwrap();
    assert_eq!(status.sold + status.reserved + status.left, status.initial, "{status:?}");
    (status.sold, status.reserved, status.left)
}

/// Sends one command to Redis without the gate.
pub(crate) async fn redis<T: redis::FromRedisValue>(server: &RedisServer, command: &[&str]) -> redis::RedisResult<T> {
    let client = redis::Client::open(server.url()).unwrap();
    let mut connection = client.get_multiplexed_async_connection().await.unwrap();
    redis::cmd(command[0]).arg(&command[1..]).query_async(&mut connection).await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_reservation_is_made_once_per_id_and_user_and_never_beyond_the_stock() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    assert_eq!(reserve(&gate, "p0", "ann", 1).await, Err(GateRejection::Closed), "not warmed up");
    open(&gate, plan(1, 5, 2, vec![])).await.unwrap();
    let limited = |id: &str| Err(GateRejection::Limited { existing_id: Some(id.into()) });
    let cases = [
        ("p1", "ann", 2, Ok(())),
        ("p1", "ann", 2, Ok(())),
        ("p2", "ann", 1, limited("p1")),
        ("p3", "bob", 3, Err(GateRejection::Limited { existing_id: None })),
        ("p3", "bob", 0, Err(GateRejection::Limited { existing_id: None })),
        ("p3", "bob", -1, Err(GateRejection::Limited { existing_id: None })),
        ("p4", "bob", 2, Ok(())),
        ("p5", "cat", 2, Err(GateRejection::SoldOut)),
        ("p6", "cat", 1, Ok(())),
        ("p7", "dan", 1, Err(GateRejection::SoldOut)),
    ];
    for (id, user, quantity, expect) in cases {
        assert_eq!(reserve(&gate, id, user, quantity).await, expect, "{id} {user} {quantity}");
        counts(&gate).await;
    }
    assert_eq!(counts(&gate).await, (0, 5, 0));
    gate.set("s1", 1, GatePhase::Closed, 5).await.unwrap();
    assert_eq!(reserve(&gate, "p1", "ann", 2).await, Ok(()), "a repeat is still a repeat");
    assert_eq!(reserve(&gate, "p8", "eve", 1).await, Err(GateRejection::Closed));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn peek_predicts_reservation_without_changing_stock() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    open(&gate, plan(4, 2, 2, vec![])).await.unwrap();
    gate.reserve(&purchase("p1", "ann", 1, 4)).await.unwrap().unwrap();
    let cases = [
        ("bob", 1, Ok(4)),
        ("bob", 2, Err(GateRejection::SoldOut)),
        ("bob", 3, Err(GateRejection::Limited { existing_id: None })),
        ("bob", 0, Err(GateRejection::Limited { existing_id: None })),
        ("ann", 1, Err(GateRejection::Limited { existing_id: Some("p1".into()) })),
    ];
    for (user, quantity, expect) in cases {
        assert_eq!(gate.peek("s1", user, quantity).await.unwrap(), expect, "{user} {quantity}");
    }
    assert_eq!(counts(&gate).await, (0, 1, 1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn a_hundred_buyers_race_for_the_last_units() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    open(&gate, plan(1, 7, 1, vec![])).await.unwrap();
    let mut buyers = JoinSet::new();
    for buyer in 0..100 {
        let gate = gate.clone();
        buyers.spawn(async move { reserve(&gate, &format!("p{buyer}"), &format!("u{buyer}"), 1).await });
    }
    let outcomes = buyers.join_all().await;
    assert_eq!(outcomes.iter().filter(|it| it.is_ok()).count(), 7);
    assert_eq!(outcomes.iter().filter(|it| **it == Err(GateRejection::SoldOut)).count(), 93);
    assert_eq!(counts(&gate).await, (0, 7, 0));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_checkback_commits_what_is_reserved_and_fences_what_is_not() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    open(&gate, plan(1, 5, 1, vec![])).await.unwrap();
    reserve(&gate, "p1", "ann", 1).await.unwrap();
    assert_eq!(check(&gate, "p1").await, Verdict::Commit);
    let older = gate.check(&purchase("p1", "ann", 1, 0)).await.unwrap();
    assert_eq!(older, Verdict::Rollback, "the message of a lost gate did not reserve it");
    assert_eq!(check(&gate, "late").await, Verdict::Rollback);
    assert_eq!(reserve(&gate, "late", "bob", 1).await, Err(GateRejection::Fenced), "a fenced purchase stays fenced");
    assert_eq!(gate.purchase("s1", "late").await.unwrap(), Some(GatePurchaseRecord::Fenced));
    assert_eq!(counts(&gate).await, (0, 1, 4));
    for (end, settled) in [
        (ReservationOutcome::Sold, SettleReservationResult::Applied),
        (ReservationOutcome::Released, SettleReservationResult::AlreadyApplied),
    ] {
        assert_eq!(gate.settle("s1", "p1", end).await.unwrap(), settled);
        assert_eq!(check(&gate, "p1").await, Verdict::Commit, "the verdict stays");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn units_come_back_once() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    open(&gate, plan(1, 5, 2, vec![])).await.unwrap();
    reserve(&gate, "p1", "ann", 2).await.unwrap();
    reserve(&gate, "p2", "bob", 1).await.unwrap();
    let cases = [
        ("p1", ReservationOutcome::Released, SettleReservationResult::Applied, (0, 1, 4)),
        ("p1", ReservationOutcome::Released, SettleReservationResult::AlreadyApplied, (0, 1, 4)),
        ("p1", ReservationOutcome::Sold, SettleReservationResult::AlreadyApplied, (0, 1, 4)),
        ("p2", ReservationOutcome::Sold, SettleReservationResult::Applied, (1, 0, 4)),
        ("p2", ReservationOutcome::Sold, SettleReservationResult::AlreadyApplied, (1, 0, 4)),
        ("p2", ReservationOutcome::Released, SettleReservationResult::AlreadyApplied, (1, 0, 4)),
        ("p3", ReservationOutcome::Released, SettleReservationResult::Unknown, (1, 0, 4)),
    ];
    for (id, end, settled, expect) in cases {
        assert_eq!(gate.settle("s1", id, end).await.unwrap(), settled, "{id} {end:?}");
        assert_eq!(counts(&gate).await, expect, "{id} {end:?}");
    }
    assert!(matches!(reserve(&gate, "p4", "ann", 1).await, Err(GateRejection::Limited { .. })), "one chance per sale");
    reserve(&gate, "p5", "cat", 1).await.unwrap();
    assert_eq!(gate.settle("s1", "p5", ReservationOutcome::Rejected).await.unwrap(), SettleReservationResult::Applied);
    assert_eq!(counts(&gate).await, (1, 0, 4));
    reserve(&gate, "p6", "cat", 1).await.expect("a rejected purchase costs no chance");
}

/// What may happen to a Redis that has the gate.
#[derive(Clone, Copy, Debug)]
enum RedisFailure {
    Killed,
    Flushed,
    /// The process restarts, and reads a snapshot that is older than the last reservation.
    OldSnapshot,
    /// The process restarts, and reads its complete log.
    Log,
}

impl RedisFailure {
    async fn prepare(self, server: &RedisServer) {
        match self {
            RedisFailure::Killed | RedisFailure::Flushed => {}
            RedisFailure::OldSnapshot => redis(server, &["SAVE"]).await.unwrap(),
            RedisFailure::Log => {
                redis::<()>(server, &["CONFIG", "SET", "appendfsync", "always"]).await.unwrap();
                redis::<()>(server, &["CONFIG", "SET", "appendonly", "yes"]).await.unwrap();
                // The log begins with a copy of the data, which another process writes.
                while !redis::<String>(server, &["INFO", "persistence"])
                    .await
                    .unwrap()
                    .contains("aof_rewrite_in_progress:0")
                {}
            }
        }
    }

    async fn inject(self, server: &mut RedisServer) {
        match self {
            RedisFailure::Killed | RedisFailure::OldSnapshot => server.kill_and_restart(&[]).unwrap(),
            RedisFailure::Flushed => redis(server, &["FLUSHALL"]).await.unwrap(),
            RedisFailure::Log => server.kill_and_restart(&["--appendonly", "yes"]).unwrap(),
        }
    }

    fn leaves_data(self) -> bool {
        matches!(self, RedisFailure::OldSnapshot | RedisFailure::Log)
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn gate_stays_closed_until_rebuilt_when_redis_loses_it() {
    for loss in [RedisFailure::Killed, RedisFailure::Flushed, RedisFailure::OldSnapshot, RedisFailure::Log] {
        let mut server = RedisServer::start().unwrap();
        let gate = RedisStockGate::connect(&server.url()).unwrap();
        open(&gate, plan(1, 5, 1, vec![])).await.unwrap();
        reserve(&gate, "p1", "ann", 1).await.unwrap();
        loss.prepare(&server).await;
        reserve(&gate, "p2", "bob", 1).await.unwrap();
        loss.inject(&mut server).await;
        let kept: i64 = redis(&server, &["EXISTS", "seckill:{s1}:gate"]).await.unwrap();
        assert_eq!(kept == 1, loss.leaves_data(), "{loss:?}");

        // The first instance knew the gate, and the second one starts now.
        for gate in [&gate, &RedisStockGate::connect(&server.url()).unwrap()] {
            // The first command finds out that the old connection is broken.
            while gate.probe().await.is_err() {}
            assert_eq!(gate.status("s1").await.unwrap(), None, "{loss:?}");
            assert_eq!(gate.peek("s1", "cat", 1).await.unwrap(), Err(GateRejection::Closed), "{loss:?}");
            assert_eq!(reserve(gate, "p3", "cat", 1).await, Err(GateRejection::Closed), "{loss:?}");
            assert_eq!(
                gate.settle("s1", "p1", ReservationOutcome::Released).await.unwrap(),
                SettleReservationResult::Unknown,
                "{loss:?}"
            );
            gate.set("s1", 9, GatePhase::Open, 5).await.unwrap();
            assert_eq!(gate.status("s1").await.unwrap(), None, "only a builder opens it again: {loss:?}");
        }
        let verdict = if loss.leaves_data() { Verdict::Commit } else { Verdict::Rollback };
        assert_eq!(check(&gate, "p1").await, verdict, "order-service rejects it, if need be: {loss:?}");

        let other = RedisStockGate::connect(&server.url()).unwrap();
        open(&other, plan(2, 5, 1, vec![])).await.unwrap();
        assert_eq!(counts(&gate).await, (0, 0, 5), "every instance knows the new gate: {loss:?}");
        assert_eq!(gate.peek("s1", "ann", 1).await.unwrap(), Ok(2), "{loss:?}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn rebuilt_gate_loads_orders_and_rejects_previous_epoch() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    let taken =
        |id: &str, user: &str, state| SaleOrder { order_id: id.into(), user_id: user.into(), quantity: 1, state };
    let orders = vec![
        taken("p1", "ann", OrderState::Created),
        taken("p8", "cat", OrderState::Refunded),
        taken("p9", "dan", OrderState::Closed),
    ];
    open(&gate, plan(2, 5, 1, orders)).await.unwrap();
    assert_eq!(counts(&gate).await, (1, 1, 3));
    assert_eq!(reserve(&gate, "late", "eve", 1).await, Err(GateRejection::Closed), "it was let in by the old gate");
    assert_eq!(check(&gate, "late").await, Verdict::Rollback);
    let limited = GateRejection::Limited { existing_id: Some("p9".into()) };
    assert_eq!(gate.reserve(&purchase("p10", "dan", 1, 2)).await.unwrap(), Err(limited));
    assert_eq!(gate.settle("s1", "p1", ReservationOutcome::Released).await.unwrap(), SettleReservationResult::Applied);
    assert_eq!(counts(&gate).await, (1, 0, 4));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_gate_has_one_builder_and_nothing_is_settled_while_it_builds() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    let first = gate.claim("s1", 0).await.unwrap();
    assert!(matches!(gate.claim("s1", 0).await, Err(GateBuildError::Busy)));
    assert_eq!(gate.settle("s1", "p1", ReservationOutcome::Released).await.unwrap(), SettleReservationResult::Building);
    assert_eq!(gate.status("s1").await.unwrap(), None);
    gate.release(&first).await.unwrap();
    let second = gate.claim("s1", 0).await.unwrap();
    assert!(matches!(
        gate.build(&first, &plan(1, 9, 9, vec![]), GatePhase::Open).await,
        Err(GateBuildError::Superseded)
    ));
    redis::<()>(&server, &["FLUSHALL"]).await.unwrap();
    let lost = gate.build(&second, &plan(2, 9, 9, vec![]), GatePhase::Open).await;
    assert!(matches!(lost, Err(GateBuildError::Superseded)), "events may have been missed: {lost:?}");
    open(&gate, plan(3, 5, 1, vec![])).await.unwrap();
    for last in [1, 2, 3] {
        assert!(
            matches!(gate.claim("s1", last).await, Err(GateBuildError::Superseded)),
            "there is a gate of epoch 3: {last}"
        );
    }
    let expect =
        GateStatus { phase: GatePhase::Open, revision: 0, epoch: 3, initial: 5, left: 5, reserved: 0, sold: 0 };
    assert_eq!(gate.status("s1").await.unwrap(), Some(expect));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn an_old_command_undoes_no_newer_one_and_units_are_added_once() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    let claim = gate.claim("s1", 0).await.unwrap();
    gate.build(&claim, &plan(1, 5, 1, vec![]), GatePhase::Warm).await.unwrap();
    assert_eq!(gate.peek("s1", "ann", 1).await.unwrap(), Err(GateRejection::NotStarted));
    let cases = [
        (0, GatePhase::Open, 5, (GatePhase::Open, 5)),
        (0, GatePhase::Warm, 5, (GatePhase::Open, 5)),
        (2, GatePhase::Closed, 7, (GatePhase::Closed, 7)),
        (1, GatePhase::Open, 7, (GatePhase::Closed, 7)),
        (2, GatePhase::Open, 5, (GatePhase::Closed, 7)),
        (3, GatePhase::Open, 8, (GatePhase::Open, 8)),
        (3, GatePhase::Open, 8, (GatePhase::Open, 8)),
    ];
    for (revision, phase, initial, expect) in cases {
        gate.set("s1", revision, phase, initial).await.unwrap();
        let status = gate.status("s1").await.unwrap().unwrap();
        assert_eq!((status.phase, status.left), expect, "{revision} {phase:?} {initial}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_sale_that_is_over_admits_nobody_although_its_gate_was_never_closed() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    let mut over = plan(1, 5, 1, vec![]);
    over.sale.ends_ms = Some(1);
    open(&gate, over).await.unwrap();
    assert_eq!(gate.peek("s1", "ann", 1).await.unwrap(), Err(GateRejection::Closed));
    assert_eq!(reserve(&gate, "p1", "ann", 1).await, Err(GateRejection::Closed));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_redis_that_may_evict_gets_no_gate() {
    let server = RedisServer::start().unwrap();
    redis::<()>(&server, &["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]).await.unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    assert!(matches!(open(&gate, plan(1, 5, 1, vec![])).await, Err(GateBuildError::Evicts)));
    assert_eq!(reserve(&gate, "p1", "ann", 1).await, Err(GateRejection::Closed));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reservations_never_expire() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    open(&gate, plan(1, 5, 1, vec![])).await.unwrap();
    reserve(&gate, "p1", "ann", 1).await.unwrap();
    check(&gate, "p2").await;
    let keys: Vec<String> = redis(&server, &["KEYS", "*"]).await.unwrap();
    assert_eq!(keys.len(), 3, "{keys:?}");
    for key in keys {
        assert_eq!(redis::<i64>(&server, &["TTL", &key]).await.unwrap(), -1, "{key}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn gate_admits_nobody_when_redis_is_down() {
    let server = RedisServer::start().unwrap();
    let gate = RedisStockGate::connect(&server.url()).unwrap();
    open(&gate, plan(1, 5, 1, vec![])).await.unwrap();
    drop(server);
    assert!(gate.peek("s1", "ann", 1).await.is_err());
    assert!(gate.reserve(&purchase("p1", "ann", 1, 1)).await.is_err());
    assert!(gate.check(&purchase("p1", "ann", 1, 1)).await.is_err());
    assert!(gate.probe().await.is_err());
}
