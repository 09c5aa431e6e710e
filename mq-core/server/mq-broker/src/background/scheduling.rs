//! Does what no receive does for the schedulers: ends waits, makes dead letters, releases the keys of closed ones, and
//! drives `hand_over.rs`.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use mq_net::LogThrottle;
use mq_protocol::ByteString;
use mq_protocol::dead_letter::DeadLetterState;
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset};
use mq_protocol::properties::{MAX_PROPERTIES_BYTES, name};
use mq_protocol::record::{Message, StoredMessage};
use mq_protocol::topic;
use mq_store::AppendPriority;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::hand_over;
use crate::broker::Broker;
use crate::broker::scheduling::{EntryMessage, ReadMessages, ScheduledSubscription, SubscriptionState, first_entries};
use crate::delivery::scheduler::{Change, Entry, EntryId, OriginHash, Outcome};
use crate::error::{BrokerError, ErrorKind};

/// How often the clock is read while there are schedulers.
const INTERVAL: Duration = Duration::from_millis(100);
/// Pause of a scheduler's copies after a failure, for example on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Dead letters that expire change no state, so their keys are released after this time.
const RELEASE_INTERVAL: Duration = Duration::from_secs(60);
/// A group that pulls gets the unfinished messages once nobody has received for this long. It exceeds the longest poll.
const HANDOVER_DELAY: Duration = Duration::from_secs(30);

/// Waits can end while messages are copied, because the archive may be slow.
pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    stop.run_until_cancelled(Box::pin(async { tokio::join!(keep_time(&broker), copy_forever(&broker)) })).await;
}

async fn keep_time(broker: &Arc<Broker>) {
    let mut checked = HashMap::new();
    let mut forgotten_at = Instant::now();
    loop {
        let subscriptions = broker.schedulers.all();
        if subscriptions.is_empty() {
            broker.schedulers.created.notified().await;
            continue;
        }
        if forgotten_at.elapsed() > RELEASE_INTERVAL {
            (checked, forgotten_at) = (HashMap::new(), Instant::now());
        }
        for subscription in subscriptions {
            if let Err(error) = advance(broker, &subscription, &mut checked) {
                log_failure(&subscription, &error);
            }
        }
        if broker.schedulers.is_renewal_due()
            && broker.log.store.check_reserve(AppendPriority::Delivery, 0).is_ok()
            && let Err(error) = broker.run_blocking(Broker::renew_schedulers).await
        {
            warn!(%error, "the journal of scheduled deliveries is not renewed yet");
            sleep(RETRY_INTERVAL).await;
        }
        sleep(INTERVAL).await;
    }
}

fn log_failure(subscription: &ScheduledSubscription, error: &BrokerError) {
    static THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
    if let Some(suppressed) = THROTTLE.count() {
        let ScheduledSubscription { group, topic, .. } = subscription;
        warn!(%error, %group, %topic, suppressed, "retries and dead letters of a group wait; this will be retried");
    }
}

/// What the release of a scheduler's keys depends on. They are only checked again when it changes.
#[derive(PartialEq, Eq)]
struct ReleaseInput {
    dead_letter_changes: u64,
    dead_entries: usize,
    has_read_retries: bool,
}

type CheckedReleases = HashMap<(ByteString, ByteString), ReleaseInput>;

fn advance(
    broker: &Broker,
    subscription: &ScheduledSubscription,
    checked: &mut CheckedReleases,
) -> Result<(), BrokerError> {
    let mut state = subscription.lock();
    subscription.publish(broker, &mut state);
    if state.scheduler.len() == 0 {
        return Ok(());
    }
    let mut changes = state.scheduler.advance(broker.clock.now(), broker.max_retries(&subscription.group));
    let mut input = None;
    if state.scheduler.dead_entries() > 0 {
        let name = (subscription.group.clone(), subscription.topic.clone());
        let now = ReleaseInput {
            dead_letter_changes: broker.dead_letters.changes(),
            dead_entries: state.scheduler.dead_entries(),
            has_read_retries: subscription.has_read_retries(broker, &state),
        };
        if checked.get(&name) != Some(&now) {
            changes.extend(released(broker, subscription, &state).into_iter().map(Change::Remove));
            input = Some((name, now));
        }
    }
    if !changes.is_empty() {
        // Messages that fail for ever must not use up the room for acknowledgements.
        broker.log.store.check_reserve(AppendPriority::OverdueDelivery, 0)?;
        subscription.write(broker, &mut state, changes)?;
        subscription.wake(broker, &state);
    }
    checked.extend(input);
    Ok(())
}

/// Returns the dead entries that no longer hold their keys.
fn released(broker: &Broker, subscription: &ScheduledSubscription, state: &SubscriptionState) -> Vec<EntryId> {
    let first_stored = broker.log.first_stored_offset(&topic::dead_letter_topic(&subscription.group), QueueId(0));
    let (mut released, mut resent) = (Vec::new(), Vec::new());
    for (id, letter) in state.scheduler.dead() {
        match broker.dead_letters.state(&subscription.group, QueueId(0), letter) {
            DeadLetterState::Resent => resent.push(id),
            DeadLetterState::Open if letter >= first_stored => {}
            DeadLetterState::Open | DeadLetterState::Dismissed => released.push(id),
        }
    }
    // A resent letter's copy takes the entry's place when it is read. So these have none, or one for members that pull.
    if subscription.has_read_retries(broker, state) {
        released.extend(resent);
    }
    released
}

async fn copy_forever(broker: &Arc<Broker>) {
    let began_at = broker.clock.uptime();
    loop {
        let subscriptions = broker.schedulers.all();
        let mut pause = if subscriptions.is_empty() { RETRY_INTERVAL } else { INTERVAL };
        for subscription in subscriptions {
            match copy_step(broker, &subscription, began_at).await {
                Ok(true) => pause = Duration::ZERO,
                Ok(false) => {}
                Err(error) => log_failure(&subscription, &error),
            }
        }
        sleep(pause).await;
    }
}

/// Returns true if it has done something.
async fn copy_step(
    broker: &Arc<Broker>,
    subscription: &Arc<ScheduledSubscription>,
    began_at: Duration,
) -> Result<bool, BrokerError> {
    let (exhausted, received_at) = {
        let state = subscription.lock();
        (first_entries(broker, state.scheduler.exhausted()), state.received_at.max(began_at))
    };
    if !exhausted.is_empty() {
        return make_dead_letters(broker, subscription, exhausted).await.map(|()| true);
    }
    let is_abandoned = broker.clock.uptime().saturating_sub(received_at) > HANDOVER_DELAY;
    hand_over::step(broker, subscription, is_abandoned).await
}

/// What has become of an exhausted entry.
#[derive(Clone, Copy)]
enum Burial {
    Letter(QueueOffset, OriginHash),
    /// Its message is gone, or is a dead letter of the group already.
    NoLetter,
    /// Its dead letter cannot be written, so it stays with its group and gets another attempt.
    Refused,
}

/// An entry learns the offset of its dead letter once that is committed. So a crash in between makes a second one.
async fn make_dead_letters(
    broker: &Arc<Broker>,
    subscription: &Arc<ScheduledSubscription>,
    exhausted: Vec<(EntryId, Entry)>,
) -> Result<(), BrokerError> {
    broker.replication.check_replicas()?;
    let messages = ReadMessages::of_entries(broker, subscription, &exhausted).await;
    let (shared, entries) = (subscription.clone(), exhausted.clone());
    let burials = broker.run_blocking(move |broker| append_letters(broker, &shared, &entries, &messages)).await?;
    broker.log.wait_for_commit(broker.log.store.end()).await?;
    let mut state = subscription.lock();
    let mut changes = Vec::new();
    for ((id, entry), burial) in exhausted.into_iter().zip(burials) {
        match burial {
            _ if state.scheduler.get(id) != Some(&entry) => {}
            Burial::Letter(offset, origin) => changes.push(state.scheduler.bury(id, offset, origin)),
            Burial::NoLetter => changes.push(Change::Remove(id)),
            Burial::Refused => {
                let retry_after = broker.retry_delay(&subscription.group, entry.failed_attempts).max(RETRY_INTERVAL);
                changes.extend(state.scheduler.report(
                    id,
                    Outcome::Postponed { retry_after },
                    None,
                    broker.clock.now(),
                    0,
                ));
            }
        }
    }
    subscription.write(broker, &mut state, changes)?;
    subscription.wake(broker, &state);
    Ok(())
}

fn append_letters(
    broker: &Broker,
    subscription: &ScheduledSubscription,
    exhausted: &[(EntryId, Entry)],
    messages: &ReadMessages,
) -> Result<Vec<Burial>, BrokerError> {
    let ScheduledSubscription { group, topic, .. } = subscription;
    if **topic == topic::dead_letter_topic(group) {
        return Ok(vec![Burial::NoLetter; exhausted.len()]);
    }
    let mut burials = vec![Burial::Refused; exhausted.len()];
    let (mut indexes, mut copies) = (Vec::new(), Vec::new());
    for (index, (_, entry)) in exhausted.iter().enumerate() {
        match messages.get(entry.place) {
            EntryMessage::Found(stored) => {
                if let Some(letter) = dead_letter(broker, group, entry, stored)? {
                    copies.push([letter]);
                    indexes.push(index);
                }
            }
            EntryMessage::Gone => burials[index] = Burial::NoLetter,
            EntryMessage::Unreadable => {}
        }
    }
    if !copies.is_empty() {
        let appended = broker.log.store.append_deliveries(&copies, || Some(LogOffset::ZERO))?;
        for ((index, [copy]), offsets) in indexes.into_iter().zip(&copies).zip(appended) {
            let origin = OriginHash::of(copy.property(name::ORIGIN_MESSAGE_ID).unwrap_or_default());
            burials[index] = Burial::Letter(offsets.records[0].1, origin);
        }
    }
    Ok(burials)
}

/// `None`: the topic of dead letters is not writable, or the message's properties leave no room for those of one.
fn dead_letter(
    broker: &Broker,
    group: &str,
    entry: &Entry,
    stored: &StoredMessage,
) -> Result<Option<Message>, BrokerError> {
    // The copy adds the last attempt.
    let reconsume_times = i32::try_from(entry.failed_attempts).unwrap_or(i32::MAX) - 1;
    let stored = StoredMessage { message: Message { reconsume_times, ..stored.message.clone() }, ..*stored };
    match broker.popped_dead_letter(group, &stored, entry.delivered_at.unwrap_or_default(), entry.error.as_deref()) {
        Ok(letter) => Ok((letter.properties.len() <= MAX_PROPERTIES_BYTES).then_some(letter)),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(None),
        Err(error) => Err(error),
    }
}
