//! Both sides of `PREPARE_SUCCESSOR`: a draining broker states what it needs, and its successor verifies that.
//! After the move it reports which groups have finished, because ordered groups wait for that at the successor.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mq_protocol::body;
use mq_protocol::cluster::{BrokerRecord, BrokerState};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::drain::DrainOptions;
use mq_protocol::ids::LogOffset;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::decision::HalfState;
use super::driver::{half_queue_end, half_state};
use super::{STEP_INTERVAL, commit, is_in_drain, note_outcome, rejection, report, wait_for_record};
use crate::background::cluster::refresh_masters;
use crate::broker::Broker;
use crate::broker::drain_state::PredecessorProgress;
use crate::error::BrokerError;

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum SuccessorRequest {
    Requirements(SuccessorRequirements),
    Progress(PredecessorProgress),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SuccessorRequirements {
    settings: BTreeMap<String, String>,
    topics: Vec<InheritedTopic>,
}

#[derive(Serialize, Deserialize)]
struct InheritedTopic {
    name: String,
    queues: u32,
    groups: Vec<String>,
}

/// Fails unless the successor can take this broker's keys and timers.
pub(crate) async fn prepare(broker: &Arc<Broker>, successor: &str, options: DrainOptions) -> Result<(), BrokerError> {
    // The successor may have registered a moment ago.
    Box::pin(refresh_masters(broker)).await;
    let view = broker.metadata.cluster.view();
    for other in view.brokers.values() {
        if other.name != broker.settings.config.broker_name && is_in_drain(other) {
            let name = &other.name;
            return Err(rejection(format!(
                "you can drain one broker at a time; remove {name} first, or cancel its drain"
            )));
        }
    }
    let body = broker.run_blocking(move |broker| body::to_json(&requirements(broker, &options))).await;
    call(broker, successor, Command::request(request::PREPARE_SUCCESSOR).with_body(body)).await
}

/// Tells the new owner of this broker's keys that they have moved. The move must be committed.
pub(super) async fn announce(broker: &Arc<Broker>, own: &BrokerRecord) -> Result<(), BrokerError> {
    let request = Command::request(request::PUT_NAME_RECORD).with_body(body::to_json(own));
    call(broker, broker.metadata.cluster.view().resolve(&own.name), request).await
}

/// What a moved broker remembers between two reports to its successor.
#[derive(Default)]
struct ProgressReporter {
    /// The end of the log after the last verdict. Later messages, such as timers, have no order.
    end: Option<LogOffset>,
    /// The finished groups whose offsets are committed.
    finished: BTreeMap<String, BTreeSet<String>>,
}

impl ProgressReporter {
    async fn report(&mut self, broker: &Arc<Broker>) -> Result<(), BrokerError> {
        if broker.run_blocking(|broker| half_state(broker, half_queue_end(broker))).await != HalfState::Decided {
            self.end = None;
        } else if self.end.is_none() {
            self.end = Some(broker.run_blocking(commit).await?);
        }
        let end = self.end;
        let finished = broker.run_blocking(move |broker| report::finished_groups(broker, end)).await?;
        if finished != self.finished {
            // If a crash lost these offsets, a group would get old messages again after the successor's new ones.
            broker.run_blocking(Broker::save_offsets).await?;
            broker.run_blocking(commit).await?;
            self.finished.clone_from(&finished);
        }
        let name = &broker.settings.config.broker_name;
        let body = body::to_json(&PredecessorProgress { name: name.clone(), finished });
        let view = broker.metadata.cluster.view();
        call(broker, view.resolve(name), Command::request(request::PREPARE_SUCCESSOR).with_body(body)).await
    }
}

/// Repeats the report until the removal, because groups start at any time, and the successor keeps it only in memory.
pub(super) async fn report_progress(broker: &Arc<Broker>) {
    let mut reporter = ProgressReporter::default();
    loop {
        wait_for_record(broker, |own| own.state == BrokerState::Moved).await;
        let outcome = reporter.report(broker).await;
        note_outcome(broker, "progress", &outcome);
        sleep(STEP_INTERVAL).await;
    }
}

pub(super) async fn call(broker: &Arc<Broker>, successor: &str, request: Command) -> Result<(), BrokerError> {
    match Box::pin(broker.call_broker(successor, request)).await {
        Ok(_) => Ok(()),
        Err(error) => Err(rejection(format!("the successor {successor} is not ready: {error}"))),
    }
}

fn requirements(broker: &Broker, options: &DrainOptions) -> SuccessorRequirements {
    let inherited =
        |(name, groups): (String, Vec<String>)| InheritedTopic { queues: usable_queues(broker, &name), name, groups };
    let topics = report::groups_by_topic(broker, options).into_iter().map(inherited).collect();
    SuccessorRequirements { settings: timer_settings(broker), topics }
}

pub(super) fn usable_queues(broker: &Broker, topic: &str) -> u32 {
    broker.metadata.topics.get(topic).map_or(0, |config| config.read_queue_nums.min(config.write_queue_nums))
}

/// Returns the settings on which the slots of timers and their recall handles depend.
fn timer_settings(broker: &Broker) -> BTreeMap<String, String> {
    let rules = broker.delivery.timer_rules(&broker.settings);
    BTreeMap::from([
        ("timerWheelEnable".to_owned(), rules.enabled.to_string()),
        ("timerPrecisionMs".to_owned(), rules.precision_ms.to_string()),
        ("timerMaxDelaySec".to_owned(), rules.max_delay.as_secs().to_string()),
        ("recallMessageEnable".to_owned(), broker.settings.config.recall.to_string()),
    ])
}

/// Runs in the successor. Groups without an offset get one, because their clients would start at the end.
pub(crate) fn accept(broker: &Broker, required: &SuccessorRequirements) -> Result<(), BrokerError> {
    // A broker repeats this request after saving its `Draining` state, so two brokers cannot drain into each other.
    if broker.metadata.cluster.own().state != BrokerState::Active {
        return Err(rejection("it is being drained or is removed; choose another successor".to_owned()));
    }
    let settings = timer_settings(broker);
    for (key, value) in &required.settings {
        if settings.get(key) != Some(value) {
            return Err(rejection(format!("its timer settings differ; set {key}={value} there")));
        }
    }
    for InheritedTopic { name, queues, groups } in &required.topics {
        if usable_queues(broker, name) < *queues {
            return Err(rejection(format!(
                "it lacks some of the {queues} queues of topic {name}; run `mq admin broker drain` again to add them"
            )));
        }
        for group in groups.iter().filter(|group| broker.lite_binding(group, name).is_none()) {
            let begun = broker.metadata.begin_added_queues(&broker.log, group, name, 0);
            begun.map_err(|error| rejection(format!("the group {group} gets no offset in {name}: {error}")))?;
        }
    }
    Ok(())
}
