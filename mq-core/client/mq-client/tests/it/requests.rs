//! Tests of request and reply.

use std::time::Duration;

use mq_client::{ConsumeAction, Filter, Message, Producer, PushConsumer, ReceivedMessage, RequestReplyError, property};

use crate::cluster::{Cluster, TEST_TIMEOUT, body, unique};

/// Starts a consumer that responds to every message with its body in capitals.
async fn start_responder(cluster: &Cluster, topic: &str) -> PushConsumer {
    let producer = cluster.producer().await;
    PushConsumer::builder(&cluster.name_servers)
        .group(unique("responders"))
        .subscribe(topic, Filter::all())
        .consume_from(mq_client::ConsumeFrom::First)
        .concurrent(move |messages: Vec<ReceivedMessage>| {
            let producer = producer.clone();
            async move {
                for message in messages.iter().filter(|message| message.property(property::REPLY_TO_CLIENT).is_some()) {
                    producer.reply(message, body(message).to_uppercase()).await.expect("the requester waits");
                }
                ConsumeAction::Ack
            }
        })
        .start()
        .await
        .expect("valid")
}

#[tokio::test]
async fn a_request_gets_the_reply_of_whoever_consumes_it() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("requests", &producer).await;
    let _consumer = start_responder(&cluster, &topic).await;
    let request = |producer: Producer, text: String| {
        let message = Message::new(topic.clone(), text);
        async move { producer.request(message, TEST_TIMEOUT).await.map(|reply| body(&reply)) }
    };
    assert_eq!(request(producer.clone(), "hello".into()).await, Ok("HELLO".into()));
    let mut requests = tokio::task::JoinSet::new();
    for number in 0..20 {
        let request = request(producer.clone(), format!("n{number}"));
        let producer = format!("N{number}");
        requests.spawn(async move { (request.await, producer) });
    }
    for (reply, expected) in requests.join_all().await {
        assert_eq!(reply, Ok(expected), "every reply finds its request");
    }
}

#[tokio::test]
async fn request_times_out_when_nobody_replies() {
    let cluster = Cluster::start().await;
    let producer = cluster.producer().await;
    let topic = cluster.topic("unheard", &producer).await;
    let timeout = Duration::from_millis(500);
    let failed = producer.request(Message::new(topic.clone(), "hello"), timeout).await.expect_err("nobody is there");
    assert!(matches!(&failed, RequestReplyError::NoReply { message_id, .. } if message_id.len() == 32), "{failed}");

    let stored = cluster.read_all(&topic).await;
    let request = stored.iter().find(|message| body(message) == "hello").expect("stored");
    assert!(request.property(property::CORRELATION_ID).is_some());
    let plain = stored.iter().find(|message| body(message) == "first").expect("stored");
    let rejected = producer.reply(plain, "to whom?").await.expect_err("no request");
    assert!(rejected.to_string().ends_with("is not a request: it has no property CORRELATION_ID"), "{rejected}");
}
