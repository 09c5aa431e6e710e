//! Scenarios of the simple consumer, which is this client's only one.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use rocketmq::model::common::{FilterExpression, FilterType};

use crate::fixture::{Fixture, INVISIBLE_TIME, Outcome, at_least, bodies, eventually};

const SECOND: Duration = Duration::from_secs(1);

pub async fn filters(on: Fixture) -> Outcome {
    on.ask(&format!("topic {} 1", on.name)).await?;
    let producer = on.producer().await?;
    for body in ["a1", "b7", "b2", "a9"] {
        let (tag, amount) = body.split_at(1);
        let message = on.message(body).set_tag(tag).set_properties(HashMap::from([("amount", amount)]));
        producer.send(message.build()?).await?;
    }
    let by_tag = on.consumer_with("consume-filter-tag", FilterExpression::new(FilterType::Tag, "a")).await?;
    assert_eq!(bodies(&by_tag.take(2).await?), ["a1", "a9"]);
    let by_sql = on.consumer_with("consume-filter-sql", FilterExpression::new(FilterType::Sql, "amount > 5")).await?;
    assert_eq!(bodies(&by_sql.take(2).await?), ["b7", "a9"]);
    Ok(())
}

/// This client cannot change the invisible time.
pub async fn simple(on: Fixture) -> Outcome {
    let producer = on.producer().await?;
    let consumer = on.consumer().await?;
    assert!(consumer.receive(INVISIBLE_TIME).await?.is_empty());
    producer.send(on.message("twice").build()?).await?;
    let first = consumer.receive_one(SECOND).await?;
    let second = consumer.receive_one(INVISIBLE_TIME).await?;
    assert_eq!(second.delivery_attempt(), 2);
    let error = consumer.client.ack(&first).await.err().ok_or("the late ack succeeded")?;
    assert!(error.to_string().contains("INVALID_RECEIPT_HANDLE"), "{error}");
    consumer.client.ack(&second).await?;
    Ok(())
}

pub async fn compressed(on: Fixture) -> Outcome {
    on.ask(&format!("topic {} 1", on.name)).await?;
    let producer = on.producer().await?;
    producer.send(on.message("from-grpc").build()?).await?;
    assert_eq!(on.ask(&format!("read {} 1", on.name)).await?, "from-grpc");
    let mut expected = vec!["from-grpc".to_owned()];
    for compression in ["none", "zlib", "lz4", "zstd"] {
        let key = format!("key-{compression}");
        on.ask(&format!("send {} {compression} {key}", on.name)).await?;
        expected.push(key.repeat(2000));
    }
    let received = on.consumer().await?.take(5).await?;
    assert!(bodies(&received) == expected, "other bodies came");
    Ok(())
}

/// A simple consumer fails by not acknowledging.
pub async fn retry(on: Fixture) -> Outcome {
    on.ask(&format!("group {} retries=2", on.name)).await?;
    let producer = on.producer().await?;
    let consumer = on.consumer().await?;
    producer.send(on.message("bad").build()?).await?;
    for attempt in 1..=3 {
        assert_eq!(consumer.receive_one(SECOND).await?.delivery_attempt(), attempt);
    }
    // The broker moves the message to the dead letters during a receive.
    let request = format!("read %DLQ%{} 1", on.name);
    tokio::select! {
        dead_letters = on.ask(&request) => assert_eq!(dead_letters?, "bad"),
        fourth = consumer.receive_one(SECOND) => panic!("attempt {} came", fourth?.delivery_attempt()),
    }
    Ok(())
}

pub async fn restart_under_load(mut on: Fixture) -> Outcome {
    on.address = on.ask("broker").await?;
    let producer = on.producer().await?;
    let consumer = on.consumer().await?;
    let acknowledged = RefCell::new(BTreeSet::<String>::new());
    let received = RefCell::new(BTreeSet::<String>::new());
    let sending = repeat(async |number: u64| {
        let body = number.to_string();
        producer.send(on.message(&body).build()?).await?;
        acknowledged.borrow_mut().insert(body);
        Ok(())
    });
    let receiving = repeat(async |_: u64| {
        let messages = consumer.receive(INVISIBLE_TIME).await?;
        received.borrow_mut().extend(bodies(&messages));
        for message in &messages {
            consumer.client.ack(message).await?;
        }
        Ok(())
    });
    tokio::select! {
        _ = async { tokio::join!(sending, receiving) } => unreachable!("the load never ends"),
        outcome = restart(&on, &acknowledged, &received) => outcome,
    }
}

/// Restarts the broker, and waits for all messages that were acknowledged until the producer has recovered.
async fn restart(
    on: &Fixture,
    acknowledged: &RefCell<BTreeSet<String>>,
    received: &RefCell<BTreeSet<String>>,
) -> Outcome {
    eventually(async || at_least(received.borrow().len(), 20)).await?;
    on.ask("restart kill").await?;
    let before = acknowledged.borrow().len();
    eventually(async || at_least(acknowledged.borrow().len(), before + 20)).await?;
    let expected = acknowledged.borrow().clone();
    eventually(async || at_least(expected.intersection(&received.borrow()).count(), expected.len())).await
}

async fn repeat(step: impl AsyncFn(u64) -> Outcome) {
    for number in 0.. {
        // Calls fail while the broker is down.
        let _ = step(number).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
