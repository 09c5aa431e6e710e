//! Runs openraft's own suite on the store, and cuts the power after every call that changes it.
//!
//! `mq-files` replaces the file whole and syncs it before a call returns. So opening the directory again shows what a
//! power cut would leave.

use mq_protocol::group::{GroupCommand, ReplicaRegistration};
use mq_protocol::ids::Epoch;
use mq_test_support::case_seed;
use openraft::StorageHelper;
use openraft::storage::RaftLogStorageExt;
use openraft::testing::{StoreBuilder, Suite, log_id};
use tempfile::TempDir;

use super::*;

struct TempStoreBuilder;

impl StoreBuilder<RaftTypes, RaftStore, RaftStore, TempDir> for TempStoreBuilder {
    async fn build(&self) -> StorageResult<(TempDir, RaftStore, RaftStore)> {
        let directory = TempDir::new().unwrap();
        let store = RaftStore::open(directory.path()).unwrap();
        Ok((directory, store.clone(), store))
    }
}

#[test]
fn node_ids_differ_when_fastrand_has_the_same_seed() {
    let [first, second] = [(); 2].map(|()| {
        fastrand::seed(7);
        let directory = TempDir::new().unwrap();
        create(&directory.path().join(FILE_NAME)).unwrap().id
    });
    assert_ne!(first, second);
}

#[test]
fn the_store_passes_the_suite_of_openraft() {
    Suite::test_all(TempStoreBuilder).unwrap();
}

/// Every entry changes the state, so a lost or repeated one shows.
fn entry(term: u64, index: u64) -> Entry<RaftTypes> {
    let register = ReplicaRegistration { bootstrap: Some(Epoch(0)), ..ReplicaRegistration::default() };
    let command = if index == 0 { GroupCommand::Register(register) } else { GroupCommand::SetMin { min: 1 } };
    let proposal = GroupProposal { group: "a".into(), command };
    Entry { log_id: log_id(term, 1, index), payload: EntryPayload::Normal(proposal) }
}

/// What a store has promised to keep. Entries are only ever appended after the applied ones.
#[derive(Default)]
struct RaftStoreModel {
    vote: Option<Vote<NodeId>>,
    /// The term of each entry, by index. Purged entries stay here.
    terms: Vec<u64>,
    applied: u64,
}

impl RaftStoreModel {
    fn entries(&self, range: std::ops::Range<u64>) -> Vec<Entry<RaftTypes>> {
        range.map(|index| entry(self.terms[index as usize], index)).collect()
    }

    fn end(&self) -> u64 {
        self.terms.len() as u64
    }

    fn outcome(&self) -> AppliedState {
        let mut applied = AppliedState::default();
        self.entries(0..self.end()).into_iter().for_each(|entry| drop(applied.apply(entry)));
        applied
    }

    /// Opens a copy of the file as a start does. Its state and its log together have to give every promised entry.
    async fn check_after_power_cut(&self, store: &RaftStore, case: &str) {
        let copy = TempDir::new().unwrap();
        fs::copy(&store.0.path, copy.path().join(FILE_NAME)).unwrap();
        let mut opened = RaftStore::open(copy.path()).unwrap();
        StorageHelper::new(&mut opened.clone(), &mut opened.clone()).get_initial_state().await.unwrap();
        assert_eq!((opened.id(), opened.read_vote().await.unwrap()), (store.id(), self.vote), "{case}");
        let next = opened.applied().last.map_or(0, |last| last.index + 1);
        let rest = opened.try_get_log_entries(next..).await.unwrap();
        opened.apply(rest).await.unwrap();
        assert_eq!(opened.applied(), self.outcome(), "{case}");
    }
}

async fn call_at_random(store: &mut RaftStore, expected: &mut RaftStoreModel, random: &mut fastrand::Rng, case: &str) {
    let term = expected.vote.map_or(0, |vote| vote.leader_id.term);
    let end = expected.end();
    let purged = store.get_log_state().await.unwrap().last_purged_log_id.map_or(0, |purged| purged.index + 1);
    match random.u8(0..7) {
        0 => store.save_vote(expected.vote.insert(Vote::new(term + 1, 1))).await.unwrap(),
        1 | 2 => {
            expected.terms.extend(std::iter::repeat_n(term, random.usize(1..4)));
            store.blocking_append(expected.entries(end..expected.end())).await.unwrap();
        }
        3 if expected.applied < end => {
            let from = random.u64(expected.applied..end);
            store.truncate(expected.entries(from..end)[0].log_id).await.unwrap();
            expected.terms.truncate(from as usize);
        }
        4 => {
            let up_to = random.u64(expected.applied..=end);
            store.apply(expected.entries(expected.applied..up_to)).await.unwrap();
            expected.applied = up_to;
        }
        5 if purged < expected.applied => {
            let up_to = random.u64(purged..expected.applied);
            store.purge(expected.entries(up_to..end)[0].log_id).await.unwrap();
        }
        // A leader sends its state. openraft purges first, and installs the state after that.
        6 => {
            store.purge(log_id(term, 1, end + 1)).await.unwrap();
            expected.check_after_power_cut(store, case).await;
            expected.terms.extend([term, term]);
            expected.applied = expected.end();
            let snapshot = expected.outcome().into_snapshot();
            store.install_snapshot(&snapshot.meta, snapshot.snapshot).await.unwrap();
        }
        _ => {}
    }
}

#[tokio::test]
async fn a_power_cut_after_any_call_keeps_the_vote_and_every_acknowledged_entry() {
    for seed in 0..10 {
        let (_directory, mut store, _) = TempStoreBuilder.build().await.unwrap();
        let mut expected = RaftStoreModel::default();
        let mut random = fastrand::Rng::with_seed(case_seed(seed));
        for call in 0..50 {
            let case = format!("seed {seed}, call {call}");
            call_at_random(&mut store, &mut expected, &mut random, &case).await;
            expected.check_after_power_cut(&store, &case).await;
        }
    }
}
