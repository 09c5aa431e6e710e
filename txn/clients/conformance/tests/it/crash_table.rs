//! The crash table: the ways in which a transaction ends, and whether its row and its message exist afterwards.
//!
//! A driver runs each case in a thread of its own. Threads stop at their points, so one `kill -9` covers all points.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use mq_test_support::eventually;
use mq_testkit::any_pool::Engine;
use mq_testkit::database::DatabaseKind;
use mq_testkit::database_proxy::ConnectionCutPoint;
use mq_testkit::service::{ServiceProcess, Variant};

use self::CaseTermination::{Done, Error, Killed, LostCommitResponse, Resumed, Unspecified};
use super::deployment::{Deployment, TOPIC};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CaseTermination {
    /// The service reports success.
    Done,
    /// The service reports an error.
    Error,
    /// Database libraries differ in whether they report an error.
    Unspecified,
    /// The thread stops, and continues later.
    Resumed,
    /// The thread stops, and continues later. The proxy then drops the response to its COMMIT.
    LostCommitResponse,
    /// The thread stops until the process is killed.
    Killed,
}

/// How often a key is in the table `orders` and in the topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) rows: usize,
    pub(super) messages: usize,
}

pub(super) const BOTH: Outcome = Outcome { rows: 1, messages: 1 };
pub(super) const NEITHER: Outcome = Outcome { rows: 0, messages: 0 };

/// The name of a case, the driver's command, how the case ends, and the outcome for each of its keys.
///
/// The names of cases that run while the proxy is armed must not contain the word "commit".
const CASES: [(&str, &str, CaseTermination, Outcome); 17] = [
    ("commit", "commit", Done, BOTH),
    ("twice", "twice", Done, BOTH),
    ("nested", "nested", Done, BOTH),
    ("publish-first", "first-commit", Done, BOTH),
    ("long-open", "stop-before-commit", Resumed, BOTH),
    ("lost-response", "stop-before-commit", LostCommitResponse, BOTH),
    ("killed-after-commit", "stop-after-commit", Killed, BOTH),
    ("killed-before-commit", "stop-before-commit", Killed, NEITHER),
    ("exception", "exception", Error, NEITHER),
    ("publish-first-exception", "first-exception", Error, NEITHER),
    ("rollback-only", "rollback-only", Unspecified, NEITHER),
    ("flush-fails", "flush-fails", Error, NEITHER),
    ("swallowed-error", "swallowed-error", Unspecified, NEITHER),
    ("savepoint", "savepoint", Unspecified, NEITHER),
    ("nested-rollback", "nested-rollback", Error, NEITHER),
    ("publish-fails", "publish-fails", Error, NEITHER),
    ("no-transaction", "no-transaction", Error, NEITHER),
];

pub(super) type Outcomes = BTreeMap<String, Outcome>;

/// One pass through the table. A service can run several at once, because the keys begin with the round's name.
pub(super) struct TableRound {
    cases: Vec<Case>,
}

struct Case {
    key: String,
    command: &'static str,
    ending: CaseTermination,
    outcome: Outcome,
}

impl TableRound {
    /// Returns when each case has ended or stopped.
    pub(super) async fn begin(
        name: &str,
        variant: Variant,
        deployment: &Deployment,
        service: &mut ServiceProcess,
    ) -> Self {
        let cases = CASES.map(|(case, command, ending, outcome)| Case {
            key: format!("{name}-{case}"),
            command,
            ending,
            outcome,
        });
        let mut cases = Vec::from(cases);
        if variant.language == "rust" {
            // With sea-orm, `publish_in` compiles only with a transaction.
            cases.retain(|case| case.command != "no-transaction");
        }
        if deployment.database.engine != Engine::Server(DatabaseKind::Postgres) {
            // On MySQL a failed statement leaves the transaction intact.
            cases.retain(|case| case.command != "swallowed-error");
        }
        for case in &cases {
            let response = service.run(case.command, &case.key).await;
            let is_unknown = response.contains("unknown case") || response.contains("unknown command");
            assert!(!is_unknown, "the driver lacks a case: {response}");
            let is_expected = match case.ending {
                Done => response == "done",
                Error => response.starts_with("error"),
                Unspecified => response != "stopped",
                Resumed | LostCommitResponse | Killed => response == "stopped",
            };
            assert!(is_expected, "{}: expected {:?}, got {response}", case.key, case.ending);
        }
        Self { cases }
    }

    /// The key of the transaction that stays open until [`TableRound::finish`].
    pub(super) fn open_key(&self) -> &str {
        &self.cases.iter().find(|case| case.ending == Resumed).unwrap().key
    }

    /// Waits for the message of a transaction that began after the open one, and has committed.
    pub(super) async fn wait_for_later_message(&self, deployment: &Deployment) {
        let later = self.cases.iter().find(|case| case.command == "stop-after-commit").unwrap();
        deployment.wait_for_message(TOPIC, &later.key).await;
    }

    /// Resumes the cases that do not wait for the kill.
    pub(super) async fn finish(&self, deployment: &Deployment, service: &mut ServiceProcess) {
        assert_eq!(service.run("resume", self.open_key()).await, "done", "{}", self.open_key());
        let proxy = deployment.database.proxy();
        for case in self.cases.iter().filter(|case| case.ending == LostCommitResponse) {
            proxy.arm(ConnectionCutPoint::AfterCommit);
            let response = service.run("resume", &case.key).await;
            assert!(!proxy.is_armed(), "{}: the proxy saw no COMMIT", case.key);
            assert!(response.starts_with("error"), "{}: the service did not notice the cut: {response}", case.key);
        }
    }

    /// Keys with neither row nor message are left out.
    pub(super) fn expected(&self) -> Outcomes {
        let mut expected = Outcomes::new();
        for case in self.cases.iter().filter(|case| case.outcome != NEITHER) {
            let suffixes: &[&str] = match case.command {
                "twice" => &["-1", "-2"],
                // The second order's savepoint is rolled back.
                "nested" => &["-1", "-3"],
                _ => &[""],
            };
            expected.extend(suffixes.iter().map(|suffix| (format!("{}{suffix}", case.key), case.outcome)));
        }
        expected
    }
}

/// Counts the rows and the messages of each key.
pub(super) async fn observe(deployment: &Deployment) -> Result<Outcomes> {
    let mut outcomes = Outcomes::new();
    for message in deployment.messages(TOPIC).await? {
        outcomes.entry(String::from_utf8_lossy(&message.body).into_owned()).or_default().messages += 1;
    }
    for key in deployment.database.orders().await {
        outcomes.entry(key).or_default().rows += 1;
    }
    Ok(outcomes)
}

/// Returns the observed outcomes that are not the expected ones.
pub(super) fn violations(expected: &Outcomes, observed: &Outcomes) -> Outcomes {
    let outcome = |outcomes: &Outcomes, key: &String| outcomes.get(key).copied().unwrap_or(NEITHER);
    let keys: BTreeSet<&String> = expected.keys().chain(observed.keys()).collect();
    let wrong = keys.into_iter().filter(|key| outcome(expected, key) != outcome(observed, key));
    wrong.map(|key| (key.clone(), outcome(observed, key))).collect()
}

/// Waits until the outbox is empty, no half message is open or parked, and exactly the expected rows and messages exist.
pub(super) async fn assert_settles(deployment: &Deployment, expected: &Outcomes) {
    eventually("rows and messages are as expected", async || {
        deployment.ensure_all_decided().await?;
        let wrong = violations(expected, &observe(deployment).await?);
        ensure!(wrong.is_empty(), "these keys are wrong: {wrong:#?}");
        anyhow::Ok(())
    })
    .await;
}
