//! The filters of a scheduled group. One is remembered for a while after its last member has left, so that a restart
//! of that member skips none of its messages.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::body::Subscription;
use mq_store::AppendError;

use super::subscription::{ScheduledSubscription, SubscriptionState};
use crate::broker::Broker;
use crate::delivery::scheduler::{Change, Filter, Scheduler};
use crate::peers::selector::MessageSelector;

/// How long other members have to receive without a filter before it is forgotten.
const FILTER_MEMORY: Duration = Duration::from_secs(300);
/// A longer time between two receives counts as this, so that a group that stops as a whole forgets nothing.
const MAX_RECEIVE_GAP: Duration = Duration::from_secs(30);
/// Beyond this many filters, those without a member are forgotten at once.
const MAX_FILTERS: usize = 64;

#[derive(Default)]
pub(super) struct RememberedFilters(Vec<RememberedFilter>);

struct RememberedFilter {
    selector: Arc<MessageSelector>,
    unused_for: Duration,
}

impl RememberedFilters {
    pub(super) fn restore(broker: &Broker, topic: &str, scheduler: &Scheduler) -> Self {
        let restore = |Filter(kind, text): &Filter| {
            let subscription = Subscription { expression_type: kind.clone(), ..Subscription::tags(topic, text, 0) };
            let selector = Arc::new(broker.peers.filters.select(subscription).ok()?);
            Some(RememberedFilter { selector, unused_for: Duration::ZERO })
        };
        Self(scheduler.filters().filter_map(restore).collect())
    }

    pub(super) fn differ(&self) -> bool {
        self.0.len() > 1
    }

    fn contains(&self, selector: &MessageSelector) -> bool {
        self.0.iter().any(|known| known.selector.has_same_filter(selector))
    }
}

fn stored_form(selector: &MessageSelector) -> Filter {
    Filter(selector.expression_type.clone(), selector.sub_string.clone())
}

/// A member's filter, and the other ones of its group.
pub(crate) struct MemberFilters {
    pub(crate) own: Arc<MessageSelector>,
    others: Vec<Arc<MessageSelector>>,
}

impl MemberFilters {
    pub(crate) fn new(state: &SubscriptionState, own: &Arc<MessageSelector>) -> Self {
        let all = state.filters.0.iter().map(|known| &known.selector);
        Self { own: own.clone(), others: all.filter(|other| !other.has_same_filter(own)).cloned().collect() }
    }

    /// A member also takes a tag that nobody wants, so that somebody decides about its messages.
    pub(crate) fn takes_tag(&self, tags_code: i64) -> bool {
        self.own.may_match(tags_code) || !self.others.iter().any(|other| other.may_match(tags_code))
    }

    pub(crate) fn other_wants(&self, properties: &str) -> bool {
        self.others.iter().any(|other| other.wants(properties))
    }
}

impl ScheduledSubscription {
    /// Notes a receive, and brings the remembered filters up to date with the group's members.
    pub(crate) fn note_receive(
        &self,
        broker: &Broker,
        own: &Arc<MessageSelector>,
    ) -> Result<MemberFilters, AppendError> {
        let mut used = broker.peers.clients.filters(&self.group, &self.topic);
        used.push(own.clone());
        let mut state = self.lock();
        let now = broker.clock.uptime();
        let gap = now.saturating_sub(std::mem::replace(&mut state.received_at, now)).min(MAX_RECEIVE_GAP);
        for selector in &used {
            if !state.filters.contains(selector) {
                self.write(broker, &mut state, vec![Change::AddFilter(stored_form(selector))])?;
                state.filters.0.push(RememberedFilter { selector: selector.clone(), unused_for: Duration::ZERO });
            }
        }
        for known in &mut state.filters.0 {
            let is_used = used.iter().any(|selector| selector.has_same_filter(&known.selector));
            known.unused_for = if is_used { Duration::ZERO } else { known.unused_for + gap };
        }
        let memory = if state.filters.0.len() > MAX_FILTERS { Duration::ZERO } else { FILTER_MEMORY };
        while let Some(index) = state.filters.0.iter().position(|known| known.unused_for > memory) {
            let filter = stored_form(&state.filters.0[index].selector);
            self.write(broker, &mut state, vec![Change::RemoveFilter(filter)])?;
            state.filters.0.remove(index);
        }
        Ok(MemberFilters::new(&state, own))
    }
}
