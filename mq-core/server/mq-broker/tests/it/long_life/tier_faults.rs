//! Plays the faults of the tier on the first shard. A fault uses ordinary steps where it can, so the model judges what
//! consumers get. It asserts only what the model cannot know.

use std::time::Duration;

use mq_broker::tier::testing::{BucketFault, BucketWrite};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::PopMessage;
use mq_protocol::record::StoredMessage;
use mq_protocol::topic::TOOLS_GROUP;
use mq_test_support::{eventually, matching};

use super::bucket::SharedBucket;
use super::cluster::{Cluster, ShardUnderTest};
use super::consumers::{body_of, pull_to_end, read_queue};
use super::plan::{
    HOUR, LITE_TOPICS, LiteAction, MAX_TIME_STEP, MessageKind, ORDERS, ObjectDamage, PARCELS, PlanStep, PostPullAction,
    QueueSelector, TierFault, Verdict, WritePoint,
};
use crate::group::{call_ok, call_with_retry};
use crate::harness::{BrokerEnv, PullBuilder, pulled, query_offset};
use crate::tier::{TierEnv, fill_files, status};
use crate::{pop, topics_and_groups, users};

/// A quarter of a part, so that a series of such messages makes both tails and parts.
const SMALL_FILLER_BYTES: usize = 4 << 10;
/// The groups read [`ORDERS`] and the lite topics to their ends.
/// The faults send only to the first queue, which no resize removes.
const CATCH_UP: [PlanStep; 3] = [
    PlanStep::Pull { from: QueueSelector { topic: ORDERS, queue: 0 }, then: PostPullAction::Commit },
    PlanStep::Pop { topic: ORDERS, abandons: None },
    PlanStep::ReceiveLite(LiteAction::Ack),
];

pub(super) fn send(topic: &'static str, kind: MessageKind) -> PlanStep {
    PlanStep::Send { to: QueueSelector { topic, queue: 0 }, kind, reuses_id: false }
}

fn write_at(point: WritePoint) -> BucketWrite {
    match point {
        WritePoint::PartPut => BucketWrite::Put("/log/"),
        WritePoint::TailPut => BucketWrite::Put("/tail/"),
        WritePoint::MarkerPut => BucketWrite::Put("/expired/"),
        WritePoint::ManifestPut => BucketWrite::Put("/branches/"),
        WritePoint::TailDeletion => BucketWrite::Delete("/tail/"),
        WritePoint::PartDeletion => BucketWrite::Delete("/log/"),
    }
}

impl ShardUnderTest {
    /// Waits until the bucket has all of the log so far, and the master reports no error.
    async fn wait_uploaded(&mut self) {
        let last = self.fill(1).await;
        let uploaded = eventually("the log is uploaded", async || {
            matching(status(&mut self.client).await, |now| now.uploaded_end.0 > last && now.error.is_none())
        })
        .await;
        assert_eq!(uploaded.gaps, 0, "a file was deleted before it was archived");
    }

    /// Sends until the bucket's fault has become `fault` for a machine, and returns that machine.
    async fn send_until(&mut self, bucket: &SharedBucket, fault: BucketFault) -> usize {
        eventually("the master makes the chosen request", async || {
            self.fill(SMALL_FILLER_BYTES).await;
            bucket.confine(fault)
        })
        .await
    }

    async fn kill(&mut self, machine: usize) {
        self.shard.restart(machine, true).await;
        self.reconnect().await;
    }

    /// Pulls a message of [`ORDERS`]. Returns true if that fails retriably for `reason`, and false if a cache has it.
    async fn pull_fails(&mut self, stored: &StoredMessage, reason: &str) -> bool {
        let offset = stored.queue_offset.0;
        let pull = PullBuilder::new(ORDERS, 0, offset.cast_signed()).command();
        eventually(format!("the pull succeeds, or its error names \"{reason}\""), async || {
            let response = self.client.call(pull.clone()).await;
            if response.code == response::SERVICE_NOT_AVAILABLE {
                let remark = response.remark.unwrap_or_default().to_string();
                return matching(remark, |remark| remark.contains(reason)).map(|_| true);
            }
            let (code, next, _, _, bodies) = pulled(&response);
            let Some(body) = bodies.first() else {
                assert_eq!((code, next), (response::PULL_RETRY_IMMEDIATELY, offset), "a failed read moves the reader");
                return Err("the broker asks for a retry".to_owned());
            };
            assert_eq!(*body, stored.message.body, "the pull returns another message");
            Ok(false)
        })
        .await
    }
}

impl Cluster {
    pub(super) async fn play_tier_fault(&mut self, fault: TierFault) {
        let bucket = &self.bucket.clone().expect("only a plan with the tier has its faults");
        // A cache can hide a failing bucket, and a paused request can time out.
        let mut has_taken_effect = true;
        match fault {
            TierFault::KillBefore(point) => self.kill_at(bucket, point, false).await,
            TierFault::KillAfter(point) => self.kill_at(bucket, point, true).await,
            TierFault::PausedMaster(point) => has_taken_effect = self.pause_master(bucket, point).await,
            TierFault::PutStoredButFailed => {
                bucket.set_fault(Some(BucketFault::PutStoredButFailed));
                self.play(&[send(ORDERS, MessageKind::Batch)]).await;
                self.subject().fill_segment().await;
                self.subject().wait_uploaded().await;
            }
            TierFault::BucketDown => {
                has_taken_effect = self.read_in_outage(bucket, BucketFault::Down, "the bucket is down").await;
            }
            TierFault::WrongCredentials => {
                has_taken_effect =
                    self.read_in_outage(bucket, BucketFault::WrongCredentials, "objectStoreAccessKey").await;
            }
            TierFault::BucketSlow => {
                bucket.set_fault(Some(BucketFault::Slow(Duration::from_millis(5))));
                self.archive_message(ORDERS).await;
                self.play(&CATCH_UP).await;
            }
            TierFault::BucketFull => self.fill_bucket(bucket).await,
            TierFault::Damage(damage) => has_taken_effect = self.read_damaged(bucket, damage).await,
            TierFault::SecondBroker => self.start_second_broker(bucket).await,
            TierFault::RecreatedTopic => self.recreate_archived_topic().await,
            TierFault::ExpiredTopic => self.expire_topic().await,
            TierFault::NewGroup => self.start_group_at_the_end().await,
            TierFault::MonthBehind => self.fall_behind().await,
            TierFault::EmptyReplica => self.replace_replica().await,
            TierFault::AllDisksLost => self.lose_all_disks(bucket, None).await,
        }
        bucket.set_fault(None);
        self.subject().wait_uploaded().await;
        bucket.verify().await;
        if has_taken_effect {
            *self.subject().coverage.faults.entry(fault).or_default() += 1;
        }
    }

    pub(super) fn subject(&mut self) -> &mut ShardUnderTest {
        &mut self.subjects[0]
    }

    pub(super) async fn play(&mut self, steps: &[PlanStep]) {
        for step in steps {
            Box::pin(self.apply(0, *step)).await;
        }
    }

    /// Sends a message to the first queue of a topic, and lets three days pass, after which only the bucket has it.
    /// Some lite messages are archived with it.
    async fn archive_message(&mut self, topic: &'static str) -> StoredMessage {
        self.play(&[PlanStep::SendLite(LITE_TOPICS[0]), send(topic, MessageKind::Plain)]).await;
        let (_, mut messages) = pull_to_end(&mut self.subject().client, (topic, 0), 0, TOOLS_GROUP).await;
        let stored = messages.pop().unwrap();
        self.play(&[PlanStep::Expire]).await;
        assert!(stored.log_offset.0 < self.subject().shard.oldest_log_offset());
        stored
    }

    async fn kill_at(&mut self, bucket: &SharedBucket, point: WritePoint, takes_effect: bool) {
        let fault = Some(BucketFault::DownAt { write: write_at(point), takes_effect });
        let mut expired = None;
        match point {
            WritePoint::PartPut | WritePoint::TailPut | WritePoint::TailDeletion => {
                self.play(&[send(ORDERS, MessageKind::Plain)]).await;
                bucket.set_fault(fault);
            }
            WritePoint::MarkerPut | WritePoint::PartDeletion => {
                expired = Some(self.archive_message(ORDERS).await.log_offset);
                // A full bucket takes no marker, so nothing expires before the longest retention is over.
                bucket.set_fault(Some(BucketFault::Full));
                self.play(&[PlanStep::Wait(MAX_TIME_STEP); 10]).await;
                bucket.set_fault(fault);
            }
            WritePoint::ManifestPut => self.lose_all_disks(bucket, fault).await,
        }
        let machine = self.subject().send_until(bucket, BucketFault::Down).await;
        self.subject().kill(machine).await;
        bucket.set_fault(None);
        if let Some(at) = expired {
            eventually("the interrupted expiry is finished", async || bucket.part_at(at).await.is_none()).await;
        }
    }

    /// Returns true if the deposed master has changed the bucket.
    async fn pause_master(&mut self, bucket: &SharedBucket, point: WritePoint) -> bool {
        self.play(&[send(ORDERS, MessageKind::Plain)]).await;
        let subject = self.subject();
        bucket.set_fault(Some(BucketFault::PausedAt(write_at(point))));
        let deposed = subject.send_until(bucket, BucketFault::Paused).await;
        subject.shard.group().depose(deposed).await;
        subject.reconnect().await;
        subject.fill_segment().await;
        subject.wait_uploaded().await;

        let view = bucket.view(deposed);
        let requests = view.requests();
        let writes = view.writes();
        view.set_fault(None);
        eventually("the deposed master continues", async || view.requests() > requests).await;
        subject.shard.group().heal().await;
        view.writes() > writes
    }

    async fn fill_bucket(&mut self, bucket: &SharedBucket) {
        bucket.set_fault(Some(BucketFault::Full));
        self.play(&[send(ORDERS, MessageKind::Plain)]).await;
        let unarchived = self.subject().fill_segment().await;
        self.play(&[PlanStep::Wait(3 * HOUR)]).await;
        let client = &mut self.subject().client;
        eventually("the master reports the full bucket", async || {
            matching(status(client).await.error.unwrap_or_default(), |error| error.contains("the bucket is full"))
        })
        .await;
        call_ok(client, Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
        assert!(status(client).await.local_start.0 <= unarchived, "a file was deleted before it was archived");
    }

    async fn read_in_outage(&mut self, bucket: &SharedBucket, fault: BucketFault, reason: &str) -> bool {
        let stored = self.archive_message(ORDERS).await;
        bucket.set_fault(Some(fault));
        self.subject().fill_segment().await;
        self.read_until_repair(&stored, reason, async { bucket.set_fault(None) }).await
    }

    async fn read_damaged(&mut self, bucket: &SharedBucket, damage: ObjectDamage) -> bool {
        let stored = self.archive_message(ORDERS).await;
        let part = bucket.part_at(stored.log_offset).await.expect("a part has the message");
        let copy = bucket.damage(part, damage).await;
        // A start leaves the messages of a damaged object out of the index of lite topics.
        self.subject().lite.release_all();
        // The error for a missing part knows only the beginning of its name.
        let start = copy.key.filename().unwrap().split('-').next().unwrap().to_owned();
        self.read_until_repair(&stored, &start, bucket.put_back(copy)).await
    }

    /// Pulls and pops an unreadable message, and lets both groups catch up after the `repair`. The model finds what
    /// they have skipped. Returns true if the pull has failed.
    async fn read_until_repair(
        &mut self,
        stored: &StoredMessage,
        reason: &str,
        repair: impl Future<Output = ()>,
    ) -> bool {
        let subject = self.subject();
        // The master's cache has every message that the model has seen.
        let master = subject.shard.master().await;
        subject.kill(master).await;
        let has_failed = subject.pull_fails(stored, reason).await;
        let popped = subject.pop_available(ORDERS).await;
        repair.await;
        for (message, term) in popped {
            subject.handle_popped(&message, term, None).await;
        }
        self.play(&CATCH_UP).await;
        has_failed
    }

    /// Starts another broker with the same name and an empty disk on the bucket.
    async fn start_second_broker(&mut self, bucket: &SharedBucket) {
        self.subject().wait_uploaded().await;
        let second = TierEnv { env: BrokerEnv::new(), bucket: bucket.view(0).share() };
        let broker = second.start().await;
        let mut client = broker.connect().await;
        fill_files(&mut client, 1).await;
        eventually("the second broker reports the conflict", async || {
            matching(status(&mut client).await, |now| now.is_conflict)
        })
        .await;
        broker.stop().await.unwrap();
        assert_eq!(second.bucket.writes(), 0, "the second broker has changed the bucket");
    }

    /// In the end a new master knows of the deletion only from the bucket.
    async fn recreate_archived_topic(&mut self) {
        let deleted = self.archive_message(ORDERS).await;
        self.play(&[PlanStep::Recreate { topic: ORDERS }]).await;
        self.archive_message(ORDERS).await;
        self.play(&[PlanStep::ReplaceDisk { leads: true }]).await;
        let viewed = call_with_retry(&mut self.subject().client, users::view(deleted.log_offset)).await;
        assert_ne!(viewed.code, response::SUCCESS, "a message of a deleted topic is found by its id");
    }

    /// Seven days pass. That is more than the topic's `reserve.time`, and less than the archive's default.
    async fn expire_topic(&mut self) {
        let expired = self.archive_message(PARCELS).await.queue_offset.0;
        self.play(&[PlanStep::Wait(MAX_TIME_STEP)]).await;
        eventually("the expired message is hidden", async || {
            let contents = read_queue(&mut self.subject().client, (PARCELS, 0)).await;
            matching(contents, |contents| contents.bodies.keys().all(|offset| *offset > expired))
        })
        .await;
    }

    async fn start_group_at_the_end(&mut self) {
        self.archive_message(ORDERS).await;
        let name = format!("newcomers-{}", self.now().as_secs());
        let ShardUnderTest { shard, client, .. } = self.subject();
        let local_start = shard.oldest_log_offset();
        // This waits for the round that has deleted the files, and so for its update of the queues.
        call_ok(client, Command::request(request::DELETE_EXPIRED_COMMITLOG)).await;
        call_ok(client, topics_and_groups::group(&name, 16)).await;
        let offset = call_with_retry(client, query_offset(&name, ORDERS, 0, None)).await;
        assert_eq!(offset.code, response::QUERY_NOT_FOUND, "a new group is sent to the archive: {offset:?}");
        let header = PopMessage { queue_id: 0, init_mode: PopMessage::INIT_AT_LAST, ..pop::pop(&name, ORDERS) };
        let response = call_with_retry(client, pop::command(&header)).await;
        for popped in pop::messages(&header, &response) {
            assert!(popped.message.log_offset.0 >= local_start, "a new group replays the archive: {popped:?}");
            call_ok(client, popped.ack()).await;
        }
    }

    /// Both groups stay away for 31 days.
    async fn fall_behind(&mut self) {
        self.play(&CATCH_UP).await;
        let unread = self.archive_message(ORDERS).await;
        self.play(&[PlanStep::Wait(MAX_TIME_STEP); 7]).await;
        assert!(!self.subject().model.may_be_gone(&body_of(&unread)), "the model no longer requires the message");
        self.play(&CATCH_UP).await;
    }

    async fn replace_replica(&mut self) {
        self.archive_message(ORDERS).await;
        let local_start = self.subject().shard.oldest_log_offset();
        self.play(&[PlanStep::ReplaceDisk { leads: true }]).await;
        assert!(self.subject().shard.oldest_log_offset() >= local_start, "the new replica has copied archived files");
    }

    /// Restores the shard with open work, which the model expects to be finished. The new machines meet `fault`.
    async fn lose_all_disks(&mut self, bucket: &SharedBucket, fault: Option<BucketFault>) {
        let open_work = [
            send(ORDERS, MessageKind::Plain),
            PlanStep::Pop { topic: ORDERS, abandons: Some(2 * HOUR) },
            send(ORDERS, MessageKind::Timer(3 * HOUR)),
            send(PARCELS, MessageKind::Level(2)),
            send(PARCELS, MessageKind::OpenTransaction(Verdict::Commit)),
        ];
        self.play(&open_work).await;
        let subject = self.subject();
        // The open work lies in an earlier file than the last snapshot.
        subject.fill_segment().await;
        subject.wait_uploaded().await;
        bucket.set_fault(Some(BucketFault::Down));
        subject.shard.destroy_disks().await;
        bucket.set_fault(fault);
        assert_eq!(subject.shard.restore().await.warnings, []);
        subject.reconnect().await;
    }
}
