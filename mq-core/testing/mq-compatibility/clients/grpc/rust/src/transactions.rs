//! Scenarios of transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rocketmq::model::message::{Message, MessageView};
use rocketmq::model::transaction::{Transaction, TransactionResolution};

use crate::fixture::{Fixture, Outcome, eventually};

fn half(on: &Fixture, body: &str) -> Outcome<impl Message + use<>> {
    Ok(on.message(body).enable_transaction().build()?)
}

async fn assert_only(on: &Fixture, body: &str) -> Outcome {
    on.ask(&format!("settled {}", on.name)).await?;
    assert_eq!(on.ask(&format!("read {} 1", on.name)).await?, body);
    Ok(())
}

pub async fn verdicts(on: Fixture) -> Outcome {
    let producer = on.producer().await?;
    producer.send_transaction_message(half(&on, "committed")?).await?.commit().await?;
    producer.send_transaction_message(half(&on, "rolled-back")?).await?.rollback().await?;
    assert_only(&on, "committed").await
}

pub async fn check(on: Fixture) -> Outcome {
    let checks = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&checks);
    let checker = move |_id: String, message: MessageView| {
        let is_known = counter.fetch_add(1, Ordering::Relaxed) > 0 && message.body() == b"checked";
        if is_known { TransactionResolution::COMMIT } else { TransactionResolution::UNKNOWN }
    };
    let producer = on.producer_with(Box::new(checker)).await?;
    producer.send_transaction_message(half(&on, "checked")?).await?;
    assert_only(&on, "checked").await?;
    assert!(checks.load(Ordering::Relaxed) >= 2, "the checker was asked {checks:?} times");
    Ok(())
}

pub async fn restart(mut on: Fixture) -> Outcome {
    on.address = on.ask("broker").await?;
    let producer = on.producer().await?;
    let transaction = producer.send_transaction_message(half(&on, "survivor")?).await?;
    on.ask("restart kill").await?;
    // A failed commit cannot be repeated, so a send to another topic shows first that the client has connected again.
    eventually(async || Ok(producer.send(on.message("probe").set_topic("probes").build()?).await?)).await?;
    transaction.commit().await?;
    assert_only(&on, "survivor").await
}
