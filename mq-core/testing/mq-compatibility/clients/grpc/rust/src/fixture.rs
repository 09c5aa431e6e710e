//! Helpers of a scenario: requests to the driver, clients with default settings, and waiting.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::{MessageBuilder, MessageView};
use rocketmq::model::transaction::{TransactionChecker, TransactionResolution};
use rocketmq::{Producer, SimpleConsumer};
use tokio::sync::oneshot;

pub type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The time limit of a failing scenario.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Enough for an ack on a busy machine. A message whose response was lost comes again well before the timeout.
pub const INVISIBLE_TIME: Duration = Duration::from_secs(30);

static OPEN_REQUESTS: Mutex<BTreeMap<&str, oneshot::Sender<String>>> = Mutex::new(BTreeMap::new());

pub fn read_responses() {
    for line in std::io::stdin().lines().map_while(Result::ok) {
        let (name, response) = line.split_once(' ').expect("a response has a status");
        if let Some(waiting) = OPEN_REQUESTS.lock().unwrap().remove(name) {
            let _ = waiting.send(response.to_owned());
        }
    }
    // The driver has gone.
    #[allow(clippy::disallowed_methods, reason = "this is a program")]
    std::process::exit(1);
}

pub struct Fixture {
    /// Also the name of the scenario's topic and group.
    pub name: &'static str,
    pub address: String,
}

impl Fixture {
    pub async fn ask(&self, request: &str) -> Outcome<String> {
        let (sender, response) = oneshot::channel();
        OPEN_REQUESTS.lock().unwrap().insert(self.name, sender);
        println!("ASK {} {request}", self.name);
        let response = response.await?;
        let text = response.strip_prefix("OK").ok_or_else(|| format!("{request}: {response}"))?;
        Ok(text.trim_start().to_owned())
    }

    fn client_option(&self) -> ClientOption {
        let mut option = ClientOption::default();
        option.set_access_url(self.address.as_str());
        option.set_enable_tls(std::env::var_os("MQ_CA_FILE").is_some());
        if let (Ok(access_key), Ok(secret_key)) = (std::env::var("MQ_ACCESS_KEY"), std::env::var("MQ_SECRET_KEY")) {
            option.set_access_key(access_key);
            option.set_secret_key(secret_key);
        }
        option
    }

    pub fn message(&self, body: &str) -> MessageBuilder {
        MessageBuilder::builder().set_topic(self.name).set_body(body.as_bytes().to_vec())
    }

    /// A producer whose checker knows nothing.
    pub async fn producer(&self) -> Outcome<Producer> {
        self.producer_with(Box::new(|_, _| TransactionResolution::UNKNOWN)).await
    }

    pub async fn producer_with(&self, checker: Box<TransactionChecker>) -> Outcome<Producer> {
        let mut option = ProducerOption::default();
        option.set_topics(vec![self.name]);
        let mut producer = Producer::new_transaction_producer(option, self.client_option(), checker)?;
        producer.start().await?;
        Ok(producer)
    }

    pub async fn consumer(&self) -> Outcome<Consumer> {
        self.consumer_with(self.name, FilterExpression::new(FilterType::Tag, "*")).await
    }

    pub async fn consumer_with(&self, group: &str, filter: FilterExpression) -> Outcome<Consumer> {
        let mut option = SimpleConsumerOption::default();
        option.set_consumer_group(group);
        option.set_topics(vec![self.name]);
        let mut client = SimpleConsumer::new(option, self.client_option())?;
        client.start().await?;
        Ok(Consumer { client, topic: self.name, filter })
    }
}

/// A simple consumer with its subscription.
pub struct Consumer {
    pub client: SimpleConsumer,
    topic: &'static str,
    filter: FilterExpression,
}

impl Consumer {
    pub async fn receive(&self, invisible_time: Duration) -> Outcome<Vec<MessageView>> {
        Ok(self.client.receive_with(self.topic, &self.filter, 32, invisible_time).await?)
    }

    /// Waits for the topic's only message, and does not acknowledge it.
    pub async fn receive_one(&self, invisible_time: Duration) -> Outcome<MessageView> {
        eventually(async || Ok(self.receive(invisible_time).await?.pop().ok_or("no message has come")?)).await
    }

    /// Receives and acknowledges until at least `count` messages have come.
    pub async fn take(&self, count: usize) -> Outcome<Vec<MessageView>> {
        let mut received = Vec::new();
        eventually(async || {
            for message in self.receive(INVISIBLE_TIME).await? {
                self.client.ack(&message).await?;
                received.push(message);
            }
            at_least(received.len(), count)
        })
        .await?;
        Ok(received)
    }
}

pub fn at_least(actual: usize, count: usize) -> Outcome {
    if actual >= count { Ok(()) } else { Err(format!("{actual} of {count} messages").into()) }
}

/// Repeats `attempt` until it succeeds.
pub async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Outcome<T>) -> Outcome<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let outcome = attempt().await;
        if outcome.is_ok() || Instant::now() > deadline {
            return outcome;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub fn body(message: &MessageView) -> String {
    String::from_utf8_lossy(message.body()).into_owned()
}

pub fn bodies(messages: &[MessageView]) -> Vec<String> {
    messages.iter().map(body).collect()
}
