//! `mq export`: prints the file that describes a running cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use mq_admin::is_denied_or_unsupported;
use mq_client::ClientError;

use super::definition::{Definition, Tables, merged};
use super::manifest::Manifest;
use super::plan::Plan;
use super::report::{describe, some_names};
use super::settings::differences;
use super::state::ClusterState;
use super::users::DeclaredUser;
use crate::commands::DIFFERENT;
use crate::commands::users::UserTarget;
use crate::options::connection::CommonOptions;
use crate::output::{OutputTable, note};

pub(crate) async fn export(options: &CommonOptions) -> Result<OutputTable> {
    let state = Box::pin(read(options)).await.map_err(|error| options.with_hint(error))?;
    note_omitted_settings(&state.topics, state.topic_names());
    note_omitted_settings(&state.groups, state.group_names());
    let manifest = manifest(&state);
    let table = OutputTable::report("", serde_json::to_value(&manifest)?);
    let plan = manifest.load(Path::new("")).and_then(|desired| Plan::new(&desired, &state));
    match plan.context("`mq apply` would reject this file") {
        Ok(plan) if plan.changes.is_empty() => Ok(table),
        Ok(plan) => {
            note("warning: the brokers differ, so this file would make these changes:");
            plan.changes.iter().flat_map(|change| describe(change, state.masters.len())).for_each(note);
            Ok(table.with_exit_code(ExitCode::from(DIFFERENT)))
        }
        Err(error) => Ok(table.with_outcome(Err(error))),
    }
}

async fn read(options: &CommonOptions) -> Result<ClusterState> {
    let admin = options.connect().await?;
    let mut state = Box::pin(ClusterState::read_definitions(&admin)).await?;
    let target = Box::pin(UserTarget::connect(options)).await?;
    match Box::pin(target.tables()).await {
        Ok(users) => state.users = users,
        Err(error) if error.downcast_ref::<ClientError>().is_some_and(is_denied_or_unsupported) => {
            note("warning: the users are left out, because only a Super user of Checkback's brokers can read them");
        }
        Err(error) => return Err(error),
    }
    Ok(state)
}

fn manifest(state: &ClusterState) -> Manifest {
    let users = state.users.values().flatten();
    Manifest {
        topics: declared(&state.topics, state.topic_names()),
        groups: declared(&state.groups, state.group_names()),
        users: users.map(|(name, user)| (name.clone(), DeclaredUser::from_details(user))).collect(),
    }
}

fn declared<T: Definition>(tables: &Tables<T>, names: BTreeSet<&str>) -> BTreeMap<String, T::Declared> {
    names.into_iter().filter_map(|name| Some((name.to_owned(), merged(tables, name)?.declare()))).collect()
}

/// Names the settings that another cluster would not get from the file.
fn note_omitted_settings<T: Definition>(tables: &Tables<T>, names: BTreeSet<&str>) {
    let mut by_setting = BTreeMap::<String, Vec<String>>::new();
    for held in names.into_iter().filter_map(|name| merged(tables, name)) {
        let Ok(copy) = T::blank(held.name()).resolve(&held.declare()) else { continue };
        for difference in differences(&held.settings(), &copy.settings()) {
            by_setting.entry(difference.setting).or_default().push(held.name().to_owned());
        }
    }
    for (setting, names) in by_setting {
        note(format_args!("the file has no field for {setting} of {} {}", T::KIND, some_names(&names)));
    }
}

#[cfg(test)]
mod tests {
    use mq_admin::Master;
    use mq_auth::{UserTable, UserType};
    use mq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo, SubscriptionGroupConfig, TopicConfig, UserDetails};
    use mq_protocol::ids::UnixMillis;
    use mq_test_support::case_seed;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use serde_json::json;

    use super::*;

    fn pick<T: Clone>(rng: &mut StdRng, values: &[T]) -> T {
        values[rng.random_range(0..values.len())].clone()
    }

    fn attributes(rng: &mut StdRng, choices: &[(&str, &[&str])]) -> BTreeMap<String, String> {
        let mut chosen = BTreeMap::new();
        for &(key, values) in choices {
            if rng.random_bool(0.5) {
                chosen.insert(key.to_owned(), pick(rng, values).to_owned());
            }
        }
        chosen
    }

    fn topic(rng: &mut StdRng) -> TopicConfig {
        let choices: [(&str, &[&str]); 4] = [
            ("message.type", &["FIFO", "LITE", "UNSPECIFIED"]),
            ("reserve.time", &["-1", "0", "5", "48"]),
            ("lite.topic.expiration", &["-1", "30"]),
            ("from.apache", &["x"]),
        ];
        TopicConfig {
            attributes: attributes(rng, &choices),
            order: rng.random_bool(0.5),
            write_queue_nums: rng.random_range(1..4),
            ..TopicConfig::new("t", rng.random_range(1..4), rng.random_range(0..16))
        }
    }

    fn group(rng: &mut StdRng) -> SubscriptionGroupConfig {
        let choices: [(&str, &[&str]); 7] = [
            ("consume.from", &["first", "last:7", "timestamp:1700000000123"]),
            ("consume.order", &["key", "none"]),
            ("consume.rate", &["1", "500"]),
            ("consume.paused", &["true", "1700000000000"]),
            ("keep.unfinished", &["true", "false"]),
            ("lite.bind.topic", &["t"]),
            ("from.apache", &["x"]),
        ];
        let next: Vec<u64> =
            (0..rng.random_range(0..6)).map(|_| pick(rng, &[0, 500, 1000, 90_000, 86_400_000])).collect();
        let policies = [
            json!(null),
            json!({"type": "EXPONENTIAL", "exponentialRetryPolicy": {"initial": 10}}),
            json!({"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": next}}),
        ];
        SubscriptionGroupConfig {
            attributes: attributes(rng, &choices),
            consume_enable: rng.random_bool(0.5),
            consume_message_orderly: rng.random_bool(0.5),
            consume_timeout_minute: pick(rng, &[0, 15, 300]),
            group_retry_policy: pick(rng, &policies),
            retry_max_times: pick(rng, &[-1, 0, 16]),
            ..SubscriptionGroupConfig::blank("g")
        }
    }

    fn user(rng: &mut StdRng) -> UserDetails {
        let mut table = UserTable::default();
        table.add_user("u", "secret", pick(rng, &[UserType::Normal, UserType::Super])).unwrap();
        for _ in 0..rng.random_range(0..6) {
            let entry = PolicyEntryInfo {
                resource: pick(rng, &["*", "Topic:a", "Topic:b*", "Group:c"]).to_owned(),
                actions: vec![pick(rng, &["Pub", "All"]).to_owned()],
                source_ips: vec![pick(rng, &["", "10.0.0.0/8"]).to_owned()],
                decision: pick(rng, &["Allow", "Deny"]).to_owned(),
            };
            let policy_type = Some(pick(rng, &["Custom", "Default"]).to_owned());
            let policies = vec![PolicyInfo { policy_type, entries: vec![entry] }];
            table.put_acl(&AclInfo { subject: "User:u".into(), policies }).unwrap();
        }
        let mut details = table.get("u").unwrap().details(UnixMillis(0));
        details.quotas.connections = pick(rng, &[None, Some(5)]);
        details
    }

    fn on_one_broker<T>(name: &str, value: T) -> Tables<T> {
        BTreeMap::from([("a".to_owned(), BTreeMap::from([(name.to_owned(), value)]))])
    }

    #[test]
    fn exported_file_plans_no_change() {
        for case in 0..500 {
            let mut rng = StdRng::seed_from_u64(case_seed(case));
            let state = ClusterState {
                masters: vec![Master { cluster: "c".into(), name: "a".into(), address: "a:1".into() }],
                topics: on_one_broker("t", topic(&mut rng)),
                groups: on_one_broker("g", group(&mut rng)),
                users: on_one_broker("u", user(&mut rng)),
                max_retention: None,
            };
            let text = serde_json::to_string(&manifest(&state)).unwrap();
            let desired = Manifest::parse(&text).unwrap().load(Path::new("")).unwrap();
            let plan = Plan::new(&desired, &state).unwrap_or_else(|error| panic!("case {case}: {text}: {error}"));
            assert!(plan.changes.is_empty() && plan.unlisted.is_empty(), "case {case}: {text}: {:?}", plan.changes);
            assert_eq!((desired.topics.len(), desired.groups.len(), desired.users.len()), (1, 1, 1));
        }
    }
}
