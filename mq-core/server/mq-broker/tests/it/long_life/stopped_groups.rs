//! Stops both groups of the first shard for six weeks. The model judges what they get afterwards. This file only makes sure
//! that the originals of their messages are gone by then.

use mq_protocol::topic::TOOLS_GROUP;
use mq_test_support::{eventually, matching};

use super::cluster::Cluster;
use super::consumers::pull_to_end;
use super::plan::{HOUR, INVOICES, MAX_TIME_STEP, MessageKind, PlanStep, PostPullAction, QueueSelector};
use super::tier_faults::send;
use crate::tier::status;

/// So many of the longest steps outlast every retention. A part stays for the longest one among its topics.
const TIME_STEPS: usize = 9;

impl Cluster {
    pub(super) async fn stop_groups(&mut self) {
        let plain = send(INVOICES, MessageKind::Plain);
        let pull = |then| PlanStep::Pull { from: QueueSelector { topic: INVOICES, queue: 0 }, then };
        let pop = |abandons| PlanStep::Pop { topic: INVOICES, abandons };
        // The groups leave a retry, a dead letter, a message in flight and an unread one.
        self.play(&[plain, pull(PostPullAction::Retry(0)), plain, pull(PostPullAction::DeadLetter)]).await;
        self.play(&[pop(Some(2 * HOUR)), plain]).await;
        let (_, mut messages) = pull_to_end(&mut self.subject().client, (INVOICES, 0), 0, TOOLS_GROUP).await;
        let unread = messages.pop().unwrap().log_offset;

        self.play(&[PlanStep::Expire, PlanStep::Restart { machine: 0, kills: true }]).await;
        self.play(&[PlanStep::Wait(MAX_TIME_STEP); TIME_STEPS]).await;
        let subject = self.subject();
        assert!(unread.0 < subject.shard.oldest_log_offset());
        if subject.model.has_tier {
            let client = &mut subject.client;
            let start = eventually("the archive deletes the part of the unread message", async || {
                matching(status(client).await.start, |start| *start > unread)
            })
            .await;
            subject.archive_start = start.0;
        }
        self.play(&[PlanStep::ReplaceDisk { leads: true }, PlanStep::FillDisk, PlanStep::Expire]).await;
        self.play(&[pull(PostPullAction::DeadLetter), pop(None)]).await;
    }
}
