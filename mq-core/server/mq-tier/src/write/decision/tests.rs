//! Runs the tables beside this file.

use std::sync::Arc;

use mq_protocol::ids::UnixMillis;
use mq_test_support::{Case, assert_cases};

use super::*;
use crate::branch::{Manifest, Span};
use crate::format::cut::PartLimits;
use crate::format::object_keys::ObjectKind;
use crate::write::upload::UploadCursor;

fn id(generation: u32) -> BranchId {
    BranchId { generation, tag: 0 }
}

fn manifest() -> Arc<Manifest> {
    let own = Span::open(id(2), LogOffset::ZERO, PartLimits { bytes: 10, span_ms: 1 });
    Arc::new(Manifest { created: UnixMillis(0), segment_bytes: 10, gaps: 0, inherited: Vec::new(), own })
}

fn object(range: &str) -> LogObject {
    LogObject::parse(id(2), ObjectKind::Part, &format!("{range}-0-0"), 0).unwrap()
}

fn error(case: &mut Case<'_>, name: &str) -> Option<TierError> {
    case.flag(name).then(|| TierError::local(name))
}

fn role_and_pin(case: &mut Case<'_>) -> (ArchiveRole, Option<Pin>) {
    let role = if case.flag("follower") { ArchiveRole::Follower } else { ArchiveRole::Leader };
    let restored_end = case.value("restored");
    (role, case.value("pin").map(|generation| Pin { branch: id(generation), restored_end }))
}

fn listing(case: &mut Case<'_>) -> (Survey, Comparison) {
    let [parts, tails, equal] = ["parts", "tails", "equal"]
        .map(|name| case.list::<String>(name).iter().map(|range| object(range)).collect::<Vec<_>>());
    let comparison = Comparison {
        chain: parts.clone(),
        verified: case.value("verified").unwrap_or(0),
        last_equal: equal.last().copied(),
        conflict: error(case, "conflict"),
        ..Comparison::default()
    };
    let floor = case.value("floor").unwrap_or_default();
    let committed = case.value("committed").unwrap_or(LogOffset(100));
    (Survey { manifest: manifest(), expired: LogOffset::ZERO, floor, committed, parts, tails }, comparison)
}

#[test]
fn branch_is_chosen_as_the_table_says() {
    assert_cases(include_str!("branch_cases.txt"), |case| {
        let (role, pin) = role_and_pin(case);
        let access = if case.flag("undecided") { Access::ReadOnly } else { Access::Writable };
        let access = case.value("unrelated").map(id).map_or(access, Access::Unrelated);
        let mut search = BranchSearch { role, pin, expected: case.value("expected").map(id), access };
        let (survey, comparison) = listing(case);
        let action = search.on_compared(&survey, &comparison);
        if case.flag("last") {
            search.on_exhausted([id(2)].into_iter());
        }
        let access = format!("{:?}", search.access);
        format!("{action:?} | {}", access.split('(').next().unwrap())
    });
}

#[test]
fn next_step_is_as_the_table_says() {
    assert_cases(include_str!("step_cases.txt"), |case| {
        let (role, pin) = role_and_pin(case);
        let cursor = |parts_end| UploadCursor {
            manifest: manifest(),
            expired: LogOffset::ZERO,
            parts_end,
            uploaded_end: parts_end,
            previous: None,
        };
        let state = BucketState {
            newest: case.value("newest").map(id),
            cursor: case.value("parts_end").map(cursor),
            has_unverified: case.flag("unverified"),
            conflict: error(case, "conflict"),
            damage: error(case, "damage"),
            ..BucketState::default()
        };
        match next_step(&state, role, pin, case.value("floor").unwrap_or_default()..LogOffset(100)) {
            Err(TierError::Local(name)) => format!("fails with the {name}"),
            step => format!("{:?}", step.unwrap()),
        }
    });
}

#[test]
fn copies_are_redundant_as_the_table_says() {
    assert_cases(include_str!("redundancy_cases.txt"), |case| {
        let (survey, comparison) = listing(case);
        let (end, tails) = redundant_copies(&survey, &comparison, survey.floor..case.value("readable").unwrap());
        format!(
            "log below {end}, tails {:?}",
            Vec::from_iter(tails.iter().map(|tail| tail.log.start.0..tail.log.end.0))
        )
    });
}

#[test]
fn part_expires_after_its_retention_unless_it_is_local() {
    for (age_ms, min_local, expected) in [(1000, 10, true), (999, 10, false), (1000, 9, false)] {
        let age = Duration::from_millis(age_ms);
        assert_eq!(has_expired(&object("0-10"), age, Duration::from_secs(1), LogOffset(min_local)), expected);
    }
}

#[test]
fn other_branch_is_abandoned_unless_its_generation_is_later() {
    for (generation, tag, expected) in [(1, 0, true), (2, 1, true), (2, 0, false), (3, 0, false)] {
        assert_eq!(is_abandoned(BranchId { generation, tag }, id(2)), expected, "{generation}-{tag}");
    }
}
