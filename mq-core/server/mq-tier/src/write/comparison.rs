//! Compares the objects of one branch with the local log.

use std::sync::Arc;

use foldhash::HashSet;
use mq_process::run_blocking;
use mq_protocol::ids::LogOffset;

use super::ArchiveContext;
use crate::branch::{Manifest, first_overlap};
use crate::error::TierError;
use crate::format::object_keys::{LogDigest, LogObject, ObjectKind, folder_of};

/// One comparison verifies this many parts, with this much log. The next step continues.
const MAX_VERIFIED_PARTS: usize = 64;
const MAX_VERIFIED_BYTES: u64 = 512 << 20;

/// What this node has found out about objects whose log it still has.
#[derive(Default)]
pub(super) struct VerifiedObjects {
    equal: HashSet<LogDigest>,
    /// The parts whose directories were fetched.
    readable: HashSet<LogObject>,
}

impl VerifiedObjects {
    pub(super) fn uploaded(&mut self, object: &LogObject) {
        self.equal.insert(object.log);
        self.readable.remove(object);
    }

    /// Forgets the objects that are no longer listed.
    pub(super) fn retain(&mut self, survey: &Survey) {
        self.readable.retain(|part| survey.parts.binary_search(part).is_ok());
        let is_in = |objects: &[LogObject], log: &LogDigest| objects.binary_search_by_key(log, |it| it.log).is_ok();
        self.equal.retain(|log| is_in(&survey.parts, log) || is_in(&survey.tails, log));
    }

    async fn is_equal(&mut self, context: &ArchiveContext, log: LogDigest) -> Result<bool, TierError> {
        // Only a log with other segments has an object that crosses one.
        if !self.equal.contains(&log) && log.end <= context.segment_end(log.start) {
            let store = context.store.clone();
            let sum = move || store.verified_log_bytes(log.range()).map(|bytes| crc32fast::hash(&bytes));
            if run_blocking(sum).await.map_err(TierError::local)? == log.crc {
                self.equal.insert(log);
            }
        }
        Ok(self.equal.contains(&log))
    }
}

/// A listing of the objects of a branch that concern the local log.
pub(super) struct Survey {
    pub(super) manifest: Arc<Manifest>,
    pub(super) expired: LogOffset,
    /// The start of the local log, or of the unexpired branch if that is later.
    pub(super) floor: LogOffset,
    pub(super) committed: LogOffset,
    /// The parts from `floor` on.
    pub(super) parts: Vec<LogObject>,
    pub(super) tails: Vec<LogObject>,
}

impl Survey {
    pub(super) async fn list(context: &ArchiveContext, manifest: Arc<Manifest>) -> Result<Self, TierError> {
        let bucket = context.bucket();
        let min_local = context.store.min_local();
        // A tail is deleted after its part was put, and a part after its marker. So this order misses nothing.
        let tails = bucket.tails(manifest.id()).await?;
        let mut parts = Vec::new();
        for span in manifest.spans_in(min_local..context.store.end().max(min_local).plus(1)) {
            for folder in folder_of(span.start)..=folder_of(LogOffset(span.end.0 - 1)) {
                let whole = manifest.span_from(span.start);
                parts.extend(bucket.parts(span.branch, folder).await?.into_iter().filter(|part| whole.contains(part)));
            }
        }
        let expired = bucket.expired(manifest.id()).await?;
        let floor = min_local.max(expired);
        parts.retain(|part| part.log.start >= floor);
        Ok(Self { manifest, expired, floor, committed: context.store.high_watermark(), parts, tails })
    }

    /// The objects from `floor` on.
    pub(super) fn objects(&self) -> impl Iterator<Item = &LogObject> {
        self.parts.iter().chain(self.tails.iter().filter(|tail| tail.log.start >= self.floor))
    }

    /// How far the bucket has the log, and the key that says so.
    pub(super) fn end(&self) -> (LogOffset, String) {
        let id = self.manifest.id();
        let last = self.parts.iter().chain(&self.tails).max_by_key(|object| object.log.end);
        let ends = [(self.manifest.own.start, id.manifest()), (self.expired, id.marker(self.expired))];
        ends.into_iter()
            .chain(last.map(|last| (last.log.end, last.key())))
            .max_by_key(|(end, _)| *end)
            .unwrap_or_default()
    }
}

#[derive(Default)]
pub(super) struct Comparison {
    /// The parts that follow each other from the survey's floor on, and belong to this log.
    pub(super) chain: Vec<LogObject>,
    /// How many of them are verified: equal to the log and readable.
    pub(super) verified: usize,
    /// The next comparison verifies more.
    pub(super) has_unverified: bool,
    /// The last object that equals the log.
    pub(super) last_equal: Option<LogObject>,
    pub(super) conflict: Option<TierError>,
    /// Why the part behind the chain has to be uploaded again.
    pub(super) damage: Option<TierError>,
}

pub(super) fn conflict(context: &ArchiveContext, key: &str, reason: impl Into<String>) -> TierError {
    TierError::Conflict { object: context.bucket().locate(key), reason: reason.into() }
}

impl Comparison {
    pub(super) async fn run(
        context: &ArchiveContext,
        survey: &Survey,
        known: &mut VerifiedObjects,
    ) -> Result<Self, TierError> {
        let mut comparison = Self::default();
        if survey.manifest.segment_bytes != context.store.segment_bytes() {
            let reason = format!("has a log with segments of {} bytes", survey.manifest.segment_bytes);
            comparison.conflict = Some(conflict(context, &survey.manifest.id().manifest(), reason));
            return Ok(comparison);
        }
        let is_committed = |object: &&LogObject| object.log.end <= survey.committed;
        let mut parts: Vec<LogObject> = survey.parts.iter().filter(is_committed).copied().collect();
        // Logs that are equal at their ends are equal before. So uploads need not wait until all parts are verified.
        let tails = survey.objects().filter(|object| object.kind == ObjectKind::Tail).filter(is_committed);
        for object in parts.last().into_iter().chain(tails).copied().collect::<Vec<_>>() {
            comparison.compare(context, known, object).await?;
        }
        if let Some(part) = first_overlap(&survey.parts) {
            comparison.conflict.get_or_insert(conflict(context, &part.key(), "overlaps a part of another log"));
            parts.truncate(parts.partition_point(|earlier| earlier.log.end <= part.log.start));
        }
        parts.truncate(survey.manifest.chain_length(survey.floor, &parts));
        comparison.chain = parts;
        comparison.verify_chain(context, known).await?;
        if comparison.conflict.is_some() {
            comparison.chain.truncate(comparison.verified);
        }
        Ok(comparison)
    }

    async fn compare(
        &mut self,
        context: &ArchiveContext,
        known: &mut VerifiedObjects,
        object: LogObject,
    ) -> Result<bool, TierError> {
        let is_equal = known.is_equal(context, object.log).await?;
        if is_equal {
            self.last_equal = self.last_equal.max(Some(object));
        } else {
            self.conflict.get_or_insert_with(|| conflict(context, &object.key(), "differs from the log"));
        }
        Ok(is_equal)
    }

    /// Verifies the chain from its start, and ends it before a part that is different or damaged.
    async fn verify_chain(&mut self, context: &ArchiveContext, known: &mut VerifiedObjects) -> Result<(), TierError> {
        let mut parts = 0;
        let mut bytes = 0;
        while let Some(part) = self.chain.get(self.verified).copied() {
            let is_new = !known.readable.contains(&part);
            if is_new && (parts >= MAX_VERIFIED_PARTS || bytes >= MAX_VERIFIED_BYTES) {
                self.has_unverified = true;
                return Ok(());
            }
            if !self.compare(context, known, part).await? {
                break;
            }
            if is_new {
                match context.cache.check_directory(part).await {
                    Err(error) if error.is_damage() => {
                        self.damage = Some(error);
                        break;
                    }
                    checked => checked?,
                }
                known.readable.insert(part);
                parts += 1;
                bytes += part.log.bytes();
            }
            self.verified += 1;
        }
        self.chain.truncate(self.verified);
        Ok(())
    }
}
