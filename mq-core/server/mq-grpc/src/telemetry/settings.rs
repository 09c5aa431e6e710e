//! The settings that the broker gives a client: its own, with the broker's limits and its group's retry policy.
//!
//! They are always complete: they have a metric and a back-off strategy, and are of the client's own kind.

use std::time::Duration;

use mq_grpc_api::time::{ProtoDuration, to_proto_duration};
use mq_grpc_api::v2::retry_policy::Strategy;
use mq_grpc_api::v2::settings::PubSub;
use mq_grpc_api::v2::{self, ClientType, Code, Language};
use mq_protocol::body::{RetryPolicy, SubscriptionGroupConfig};
use mq_protocol::lite::{self, LiteGroupSettings};

use crate::call::Call;
use crate::rejection::Rejection;
use crate::resource::group_name;

const SEND_ATTEMPTS: i32 = 3;
const RECEIVE_BATCH_MESSAGES: i32 = 32;
const LONG_POLLING_TIMEOUT: Duration = Duration::from_secs(20);
/// The pauses between the attempts of a group that has no policy of its own, as in Apache's proxy.
const DEFAULT_PAUSES_SECONDS: [u64; 18] =
    [1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200];

pub(super) fn applied_to(call: &Call, announced: &v2::Settings) -> Result<v2::Settings, Rejection> {
    let mut settings = v2::Settings { metric: Some(v2::Metric::default()), ..announced.clone() };
    match &mut settings.pub_sub {
        Some(PubSub::Publishing(publishing)) => {
            publishing.max_body_size = call.service().config().max_message_bytes.try_into().unwrap_or(i32::MAX);
            publishing.validate_message_type = true;
            let strategy = Some(exponential(10, 1000, 2.0));
            settings.backoff_policy = Some(v2::RetryPolicy { max_attempts: SEND_ATTEMPTS, strategy });
        }
        Some(PubSub::Subscription(subscription)) => {
            let group =
                call.service().group_for_consumer(call.connection(), group_name(subscription.group.as_ref())?, None)?;
            if let Some(quota) = lite_quota(announced.client_type(), &group)? {
                subscription.lite_subscription_quota = Some(quota.try_into().unwrap_or(i32::MAX));
                subscription.max_lite_topic_size = Some(lite::MAX_NAME_BYTES as i32);
            }
            subscription.fifo = Some(group.consume_message_orderly);
            subscription.receive_batch_size = Some(RECEIVE_BATCH_MESSAGES);
            subscription.long_polling_timeout = Some(to_proto_duration(LONG_POLLING_TIMEOUT));
            settings.backoff_policy = Some(consumer_policy(&group, announced.user_agent.as_ref()));
        }
        None => {}
    }
    Ok(settings)
}

/// Returns how many lite topics a lite consumer may subscribe to. Fails if consumer and group are of different kinds.
fn lite_quota(client_type: ClientType, group: &SubscriptionGroupConfig) -> Result<Option<usize>, Rejection> {
    let is_lite = matches!(client_type, ClientType::LitePushConsumer | ClientType::LiteSimpleConsumer);
    let name = &group.group_name;
    let message = match LiteGroupSettings::from_group(group) {
        None if is_lite => format!(
            "group {name} does not consume lite topics; run `mq admin group create {name} --orderly --attribute \
             lite.bind.topic=TOPIC`"
        ),
        Some(_) if !is_lite => format!("group {name} consumes lite topics; use a lite consumer, or another group"),
        settings => return Ok(settings.map(|settings| settings.quota)),
    };
    Err(Rejection::new(Code::IllegalConsumerGroup, message))
}

fn consumer_policy(group: &SubscriptionGroupConfig, agent: Option<&v2::Ua>) -> v2::RetryPolicy {
    let node_version = agent.filter(|agent| agent.language() == Language::NodeJs).map(|agent| agent.version.as_str());
    let scale = if node_version.is_some_and(reads_seconds_as_millis) { 1000 } else { 1 };
    let exponential = |initial_ms: u64, max_ms: u64, multiplier| {
        exponential(initial_ms.saturating_mul(scale), max_ms.saturating_mul(scale), multiplier)
    };
    let default = || RetryPolicy::Customized { next_ms: DEFAULT_PAUSES_SECONDS.map(|pause| pause * 1000).into() };
    let strategy = match RetryPolicy::from_json(&group.group_retry_policy).unwrap_or_else(default) {
        RetryPolicy::Exponential { initial_ms, max_ms, multiplier } => {
            exponential(initial_ms, max_ms, multiplier as f32)
        }
        // Node's client 1.0.8 drops a list of pauses, and then makes a dead letter of a message that has failed once.
        RetryPolicy::Customized { next_ms } if node_version.is_some() => {
            let pauses = next_ms.into_iter();
            exponential(pauses.clone().min().unwrap_or(0), pauses.max().unwrap_or(0), 2.0)
        }
        RetryPolicy::Customized { next_ms } => {
            Strategy::CustomizedBackoff(v2::CustomizedBackoff { next: next_ms.into_iter().map(millis).collect() })
        }
    };
    v2::RetryPolicy { max_attempts: group.retry_max_times.max(0).saturating_add(1), strategy: Some(strategy) }
}

/// Node's client up to 1.0.8 takes the seconds of a pause for milliseconds.
/// A later version is not assumed to, because a wrong guess would turn a pause of an hour into weeks.
fn reads_seconds_as_millis(node_version: &str) -> bool {
    node_version.strip_prefix("1.0.").and_then(|patch| patch.parse::<u32>().ok()).is_some_and(|patch| patch <= 8)
}

fn exponential(initial_ms: u64, max_ms: u64, multiplier: f32) -> Strategy {
    let initial = Some(millis(initial_ms));
    Strategy::ExponentialBackoff(v2::ExponentialBackoff { initial, max: Some(millis(max_ms)), multiplier })
}

fn millis(millis: u64) -> ProtoDuration {
    to_proto_duration(Duration::from_millis(millis))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn consumer_gets_the_policy_of_its_group_in_a_form_that_its_library_reads() {
        let unset = json!({"type": "CUSTOMIZED"});
        let listed = json!({"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [100, 900]}});
        let growing =
            json!({"type": "EXPONENTIAL", "exponentialRetryPolicy": {"initial": 5, "max": 50, "multiplier": 3}});
        let list = Strategy::CustomizedBackoff(v2::CustomizedBackoff { next: vec![millis(100), millis(900)] });
        for (policy, language, version, expected) in [
            (&listed, Language::Java, "5.2.2", list),
            (&growing, Language::Java, "1.0.8", exponential(5, 50, 3.0)),
            (&listed, Language::NodeJs, "1.0.8", exponential(100_000, 900_000, 2.0)),
            (&growing, Language::NodeJs, "1.0.8", exponential(5000, 50_000, 3.0)),
            (&listed, Language::NodeJs, "1.0.10", exponential(100, 900, 2.0)),
            (&unset, Language::NodeJs, "1.1.0", exponential(1000, 7_200_000, 2.0)),
        ] {
            let group = SubscriptionGroupConfig { group_retry_policy: policy.clone(), ..Default::default() };
            let agent = v2::Ua { language: language.into(), version: version.into(), ..Default::default() };
            assert_eq!(consumer_policy(&group, Some(&agent)).strategy, Some(expected), "{policy} {agent:?}");
        }
    }
}
