//! `mq admin message read --watch`: prints each message of a topic once, as it arrives.
//!
//! A task for each queue long-polls the broker. Queues that are added later are read from their beginning, and so is a topic that
//! does not exist yet.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use mq_admin::Admin;
use mq_client::{ClientError, MessageQueue, PullConsumer, QueueOffset, ReceivedMessage, RouteError, property};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::messages;
use super::reader::{self, ReadMessagesOptions};
use crate::options::time::TimeSpec;
use crate::output::{OutputFormat, note, printable, timestamp};

/// How long a broker holds a pull until a message arrives.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(15);
/// Back-off after a failed pull.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// How often the route is read again for new queues.
const ROUTE_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How often the route is read again while the topic does not exist.
const TOPIC_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Prints messages until Ctrl-C, until `--count` is reached, or until the reader of the output has gone.
pub(super) async fn follow(admin: &Admin, options: &ReadMessagesOptions, output: OutputFormat) -> Result<()> {
    ensure!(options.until.is_none(), "--watch has no end, so it cannot be combined with --until");
    // `--from end` is the default. It must not apply to queues that are added later, which are read from their beginning.
    let mut options = options.clone();
    options.from.take_if(|from| *from == TimeSpec::End);
    let consumer = Arc::new(reader::consumer(admin, &options).await?);
    // A capacity of one keeps the tasks from pulling more than can be printed.
    let (sender, mut arrivals) = mpsc::channel(1);
    let watching = watch_queues(admin.clone(), consumer, options.clone(), sender);
    tokio::pin!(watching);
    let filter = options.filter();
    let mut printed = 0;
    while options.count.is_none_or(|count| printed < count) {
        let message = tokio::select! {
            failed = &mut watching => return failed,
            message = arrivals.recv() => message,
        };
        let Some(message) = message else { break };
        if !filter.matches(&message) {
            continue;
        }
        printed += 1;
        match print(&message, printed, output) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
            printed => printed?,
        }
    }
    Ok(())
}

/// Starts a task for each queue that the topic has or gets later. Returns only if an error occurs.
async fn watch_queues(
    admin: Admin,
    consumer: Arc<PullConsumer>,
    options: ReadMessagesOptions,
    sender: mpsc::Sender<ReceivedMessage>,
) -> Result<()> {
    let began = timestamp::now();
    let mut known = BTreeSet::new();
    // The start of queues if the options name none: the end in the first round, then the time of the first round.
    let mut default_start = TimeSpec::End;
    loop {
        let found = match reader::queues(&admin, &options).await {
            Ok(queues) => queues,
            Err(ClientError::Route(RouteError::NoTopic { .. })) => Vec::new(),
            Err(error) if default_start == TimeSpec::End => return Err(error.into()),
            // The tasks of known queues continue without a name server.
            Err(_) => Vec::new(),
        };
        let mut new = Vec::new();
        for queue in found.into_iter().filter(|queue| !known.contains(queue)) {
            let start = reader::position(&consumer, &queue, &options, default_start).await?;
            new.push((queue, start));
        }
        if default_start == TimeSpec::End {
            let (what, later) = match new.is_empty() {
                true => ("does not exist yet", TimeSpec::Start),
                false => ("is watched", TimeSpec::At(began)),
            };
            note(format_args!("{} {what}: each message is shown as it arrives, until Ctrl-C", options.topic));
            default_start = later;
        }
        for (queue, start) in new {
            known.insert(queue.clone());
            mq_process::spawn(read_queue(consumer.clone(), queue, start, sender.clone()));
        }
        sleep(if known.is_empty() { TOPIC_POLL_INTERVAL } else { ROUTE_REFRESH_INTERVAL }).await;
    }
}

async fn read_queue(
    consumer: Arc<PullConsumer>,
    queue: MessageQueue,
    mut next: QueueOffset,
    sender: mpsc::Sender<ReceivedMessage>,
) {
    loop {
        match consumer.pull(&queue, next, reader::PULL_BATCH_SIZE, LONG_POLL_TIMEOUT).await {
            Ok(pulled) => {
                next = pulled.next;
                for message in pulled.messages {
                    if sender.send(message).await.is_err() {
                        return;
                    }
                }
            }
            Err(error) => {
                tracing::warn!(queue = queue.queue_id, broker = queue.broker_name, %error, "the queue cannot be read; trying again");
                sleep(RETRY_BACKOFF).await;
            }
        }
    }
}

/// Prints a line about the message and its whole body for people, or a JSON object on one line for programs.
fn print(message: &ReceivedMessage, number: u32, output: OutputFormat) -> io::Result<()> {
    let mut out = io::stdout().lock();
    match output {
        OutputFormat::Json => writeln!(out, "{}", messages::object(message))?,
        OutputFormat::Table => {
            let named =
                |name: &str, value: Option<&str>| value.map(|value| format!(", {name} {value}")).unwrap_or_default();
            let heading = format!(
                "[{number}] {} {} {}, queue {}, offset {}{}{}, id {}",
                timestamp::date(message.store_timestamp),
                timestamp::time_of_day(message.store_timestamp),
                message.topic,
                message.queue.queue_id,
                message.queue_offset,
                named("keys", message.property(property::KEYS)),
                named("tags", message.tags()),
                message.message_id,
            );
            writeln!(out, "{}", printable::line(&heading))?;
            // The indent keeps a line of the body from passing for the next message.
            for line in String::from_utf8_lossy(&message.body).lines() {
                writeln!(out, "  {}", printable::lines(line))?;
            }
            writeln!(out)?;
        }
    }
    out.flush()
}
