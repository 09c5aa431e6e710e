//! Scenarios for each kind of message.

use std::collections::HashMap;
use std::time::UNIX_EPOCH;

use crate::fixture::{Fixture, Outcome, bodies, body};

pub async fn normal(on: Fixture) -> Outcome {
    let message = on.message("hello").set_tag("paid").set_keys(vec!["a", "b"]);
    let message = message.set_properties(HashMap::from([("colour", "blue")]));
    let producer = on.producer().await?;
    let receipt = producer.send(message.build()?).await?;
    let received = on.consumer().await?.take(1).await?.remove(0);
    assert_eq!(body(&received), "hello");
    assert_eq!(received.tag(), Some("paid"));
    assert_eq!(received.keys(), ["a", "b"]);
    assert_eq!(received.properties()["colour"], "blue");
    assert_eq!(received.message_id(), receipt.message_id());
    Ok(())
}

pub async fn wrong_type(on: Fixture) -> Outcome {
    on.ask(&format!("topic {} 4 message.type=FIFO", on.name)).await?;
    let producer = on.producer().await?;
    let error = producer.send(on.message("normal").build()?).await.err().ok_or("the send succeeded")?;
    assert!(error.to_string().contains("MESSAGE_PROPERTY_CONFLICT_WITH_TYPE"), "{error}");
    Ok(())
}

pub async fn fifo(on: Fixture) -> Outcome {
    on.ask(&format!("topic {} 4 message.type=FIFO", on.name)).await?;
    on.ask(&format!("group {} fifo=true", on.name)).await?;
    let producer = on.producer().await?;
    let mut sent = Vec::new();
    for number in 0..5 {
        for group in 0..10 {
            let body = format!("{group}-{number}");
            producer.send(on.message(&body).set_message_group(group.to_string()).build()?).await?;
            sent.push(body);
        }
    }
    let mut received = on.consumer().await?.take(50).await?;
    // This sort keeps the order within each group.
    received.sort_by_key(|message| message.message_group().map(str::to_owned));
    sent.sort();
    assert_eq!(bodies(&received), sent);
    Ok(())
}

pub async fn delay(on: Fixture) -> Outcome {
    let producer = on.producer().await?;
    let consumer = on.consumer().await?;
    let due = UNIX_EPOCH.elapsed()?.as_secs() + 4;
    producer.send(on.message("due").set_delivery_timestamp(i64::try_from(due)?).build()?).await?;
    consumer.take(1).await?;
    assert!(UNIX_EPOCH.elapsed()?.as_secs() >= due, "the message came early");
    Ok(())
}

pub async fn large(on: Fixture) -> Outcome {
    // This client limits a response to 4 MiB.
    let sent = "x".repeat((4 << 20) - 4096);
    let producer = on.producer().await?;
    producer.send(on.message(&sent).build()?).await?;
    let received = on.consumer().await?.take(1).await?.remove(0);
    assert!(body(&received) == sent, "another body of {} bytes came", received.body().len());
    Ok(())
}
