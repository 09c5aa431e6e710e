use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::MessageBuilder;
use rocketmq::model::transaction::{Transaction, TransactionChecker, TransactionResolution};
use rocketmq::{Producer, SimpleConsumer};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut client = ClientOption::default();
    client.set_access_url(std::env::args().nth(1).ok_or("the address is missing")?);

    // Look the order up in your database here, and return COMMIT or ROLLBACK once you know.
    let checker: Box<TransactionChecker> = Box::new(|_id, _message| TransactionResolution::UNKNOWN);
    let mut publishing = ProducerOption::default();
    publishing.set_topics(vec!["orders"]);
    let mut producer = Producer::new_transaction_producer(publishing, client.clone(), checker)?;
    producer.start().await?;
    let order = MessageBuilder::transaction_message_builder("orders", b"order 42".to_vec()).set_keys(vec!["order-42"]);
    let transaction = producer.send_transaction_message(order.build()?).await?;
    // Commit your database transaction here.
    transaction.commit().await?;

    let mut subscription = SimpleConsumerOption::default();
    subscription.set_consumer_group("shipping");
    let mut consumer = SimpleConsumer::new(subscription, client)?;
    consumer.start().await?;
    for message in consumer.receive("orders", &FilterExpression::new(FilterType::Tag, "*")).await? {
        println!("received {}", String::from_utf8_lossy(message.body()));
        consumer.ack(&message).await?;
    }

    consumer.shutdown().await?;
    producer.shutdown().await?;
    Ok(())
}
