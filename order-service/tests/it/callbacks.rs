//! Which callbacks are accepted.

use order_service::orders::{callbacks, error::OrderError, expiry::delete_expired_rows};
use sea_orm::{ConnectionTrait, DatabaseConnection, TransactionTrait};
use shop_platform::signature::{RequestSignature, Secret, SignatureError};
use shop_platform::{clock::Clock, http::MerchantKey};
use tokio::task::JoinSet;

use crate::support::{DatabaseEngine, ManualClock, TestDatabase};

const NOW_S: i64 = 1_800_000_000;
const BODY: &[u8] = br#"{"pay_id":"p"}"#;

#[derive(Clone)]
struct CallbackVerifier(DatabaseConnection, MerchantKey);

impl CallbackVerifier {
    fn new(db: DatabaseConnection, clock: Clock, secret: Secret) -> Self {
        Self(db, MerchantKey { secret, clock })
    }

    async fn authenticate(&self, signed: RequestSignature<'_>, body: &[u8]) -> Result<(), OrderError> {
        callbacks::verify(&self.1, signed, body)?;
        callbacks::spend_nonce(&self.0, signed.nonce, self.1.clock.now_ms()).await
    }
}

fn named(outcome: &Result<(), OrderError>) -> &'static str {
    match outcome {
        Ok(()) => "accepted",
        Err(OrderError::Signature(SignatureError::Forged)) => "forged",
        Err(OrderError::Signature(SignatureError::Stale)) => "stale",
        Err(OrderError::ReplayedCallback) => "replayed",
        Err(_) => "database",
    }
}

#[tokio::test]
async fn forged_stale_and_replayed_callbacks_are_rejected() {
    let database = TestDatabase::new().await;
    let clock = ManualClock::at_ms(NOW_S * 1000);
    let secret = Secret::new("shared");
    let callbacks = CallbackVerifier::new(database.db.clone(), clock.clock(), secret.clone());
    let stranger = Secret::new("guessed");
    // (signer, seconds from now, nonce, body that arrives, expected)
    let cases: [(&Secret, i64, &str, &[u8], &str); 12] = [
        (&secret, 0, "n1", BODY, "accepted"),
        (&secret, 0, "n1", BODY, "replayed"),
        (&secret, 0, "n2", BODY, "accepted"),
        (&secret, -300, "n3", BODY, "accepted"),
        (&secret, -301, "n4", BODY, "stale"),
        (&secret, 300, "n5", BODY, "accepted"),
        (&secret, 301, "n6", BODY, "stale"),
        (&secret, -299, "n1", BODY, "replayed"),
        (&secret, 0, "n7", br#"{"pay_id":"q"}"#, "forged"),
        (&stranger, 0, "n8", BODY, "forged"),
        (&stranger, -9999, "n1", BODY, "forged"),
        (&secret, 0, "", BODY, "forged"),
    ];
    for (signer, seconds, nonce, arrives, expect) in cases {
        let timestamp = (NOW_S + seconds).to_string();
        let signature = signer.sign(&timestamp, nonce, BODY);
        let signed = RequestSignature { timestamp: &timestamp, nonce, signature: &signature };
        let outcome = callbacks.authenticate(signed, arrives).await;
        assert_eq!(named(&outcome), expect, "{seconds} {nonce} {outcome:?}");
    }
}

#[tokio::test]
async fn a_spent_nonce_is_kept_until_its_timestamp_is_stale_for_every_clock() {
    let database = TestDatabase::new().await;
    let clock = ManualClock::at_ms(NOW_S * 1000);
    let secret = Secret::new("shared");
    let callbacks = CallbackVerifier::new(database.db.clone(), clock.clock(), secret.clone());
    // The gateway's clock is 300 s fast. So its callback stays fresh for 600 s of ours, and until the end of that
    // second.
    let timestamp = (NOW_S + 300).to_string();
    let signature = secret.sign(&timestamp, "n", BODY);
    let signed = RequestSignature { timestamp: &timestamp, nonce: "n", signature: &signature };
    let mut outcomes = Vec::new();
    for step_ms in [0, 299_000, 301_999, 1] {
        clock.advance_ms(step_ms);
        delete_expired_rows(&database.db, clock.clock().now_ms()).await.unwrap();
        outcomes.push(named(&callbacks.authenticate(signed, BODY).await));
    }
    assert_eq!(outcomes, ["accepted", "replayed", "replayed", "stale"]);
}

#[tokio::test]
async fn callback_is_rejected_when_headers_are_malformed() {
    let database = TestDatabase::new().await;
    let secret = Secret::new("shared");
    let callbacks =
        CallbackVerifier::new(database.db.clone(), ManualClock::at_ms(NOW_S * 1000).clock(), secret.clone());
    let unsigned = RequestSignature { timestamp: "", nonce: "", signature: "" };
    assert_eq!(named(&callbacks.authenticate(unsigned, BODY).await), "forged");
    let signature = secret.sign("now", "n", BODY);
    let no_time = RequestSignature { timestamp: "now", nonce: "n", signature: &signature };
    assert_eq!(named(&callbacks.authenticate(no_time, BODY).await), "stale");
}

#[tokio::test(flavor = "multi_thread")]
async fn callbacks_at_the_same_time_do_not_disturb_each_other() {
    for engine in [DatabaseEngine::MariaDb, DatabaseEngine::MySql, DatabaseEngine::Postgres] {
        let database = TestDatabase::on(engine).await;
        let secret = Secret::new("shared");
        let callbacks =
            CallbackVerifier::new(database.db.clone(), ManualClock::at_ms(NOW_S * 1000).clock(), secret.clone());
        let mut calls = JoinSet::new();
        for number in 0..64 {
            let (callbacks, secret) = (callbacks.clone(), secret.clone());
            calls.spawn(async move {
                let (timestamp, nonce) = (NOW_S.to_string(), format!("n{number}"));
                let signature = secret.sign(&timestamp, &nonce, BODY);
                let signed = RequestSignature { timestamp: &timestamp, nonce: &nonce, signature: &signature };
                callbacks.authenticate(signed, BODY).await
            });
        }
        for outcome in calls.join_all().await {
            assert!(outcome.is_ok(), "{engine:?}: {outcome:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_nonces_are_deleted_beside_an_open_transaction_on_every_database_server() {
    for engine in [DatabaseEngine::MariaDb, DatabaseEngine::MySql, DatabaseEngine::Postgres] {
        let database = TestDatabase::on(engine).await;
        let clock = ManualClock::at_ms(NOW_S * 1000);
        let expired = "INSERT INTO callback_nonces (nonce, seen_ms) VALUES ('a', 1), ('c', 1)";
        database.db.execute_unprepared(expired).await.unwrap();
        let open = database.db.begin().await.unwrap();
        let fresh = format!("INSERT INTO callback_nonces (nonce, seen_ms) VALUES ('b', {})", NOW_S * 1000);
        open.execute_unprepared(&fresh).await.unwrap();
        delete_expired_rows(&database.db, clock.clock().now_ms()).await.unwrap();
        open.commit().await.unwrap();
        database.db.execute_unprepared(expired).await.expect("the keys are free again");
    }
}
