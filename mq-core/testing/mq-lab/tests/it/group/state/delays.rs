//! Messages for a later time. Some are due before the change of the master, some during it, and some after it.

use anyhow::Result;
use mq_lab::group::{ReplicaGroup, succeeded};
use mq_protocol::properties::{Properties, name};
use mq_test_support::BlockingFrameClient;

use super::{StateCheckFn, has_exactly, new_topic, send_request};

pub(super) fn timers_and_levels(group: &ReplicaGroup, name: &str) -> Result<StateCheckFn> {
    let topic = new_topic(group, "later", name)?;
    let mut peer = BlockingFrameClient::connect(group.replicas()[group.master()?])?;
    let mut bodies = Vec::new();
    let mut send = |property, value: u32| {
        let body = format!("{property}={value}, number {}", bodies.len());
        let properties: Properties = [(property, value.to_string())].into_iter().collect();
        let request = send_request(&topic, &body, &properties, 0);
        bodies.push(body);
        succeeded(peer.call(request, super::TIMEOUT)?).map(drop)
    };
    // A master that dies now has delivered messages since it last logged its progress.
    [1, 1, 2, 3].into_iter().try_for_each(|level| send(name::DELAY, level))?;
    (1..=30).try_for_each(|tenths| send(name::TIMER_DELAY_MS, 100 * tenths))?;
    let has_level_1 = || group.bodies(&topic, 1).ok()?.iter().any(|body| body.starts_with("DELAY=1")).then_some(());
    group.until("the first delayed message is delivered", has_level_1)?;
    [1, 2].into_iter().try_for_each(|level| send(name::DELAY, level))?;
    Ok(Box::new(move |group| has_exactly(group, &topic, &bodies)))
}
