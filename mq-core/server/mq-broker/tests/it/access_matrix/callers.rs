//! The kinds of callers, their users, and the outcome that each gets for each sample.

use std::collections::BTreeMap;

use mq_auth::{UserTable, UserType};
use mq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo, UserInfo};
use mq_protocol::codes::request;

use super::Outcome::{self, Admitted, Denied, Unauthenticated, Unsupported};
use super::samples::{Needs, Right, Sample};
use crate::access::PASSWORD;

const ACTIONS: [&str; 7] = ["Pub", "Sub", "Get", "List", "Create", "Update", "Delete"];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    Unsigned,
    /// The name and the password that it signs with.
    User(String, &'static str),
    Node,
}

impl Caller {
    pub(super) fn user(name: &str) -> Self {
        Self::User(name.to_owned(), PASSWORD)
    }
}

/// How a user's list has one of the rights that a request needs. It has the others exactly.
#[derive(Clone, Copy, Debug)]
enum Grant {
    /// The index of the sufficient action.
    Exact(usize),
    DefaultOnly,
    OtherActions,
    NeighbourPrefix,
    DenyOverAllow,
    OtherAddress,
}

impl Grant {
    fn all((_, sufficient): Right) -> impl Iterator<Item = (Self, Outcome)> {
        let denied = [Self::OtherActions, Self::NeighbourPrefix, Self::DenyOverAllow, Self::OtherAddress];
        let admitted = (0..sufficient.len()).map(Self::Exact).chain([Self::DefaultOnly]);
        admitted.map(|grant| (grant, Admitted)).chain(denied.map(|grant| (grant, Denied)))
    }

    fn policy(self, (resource, sufficient): Right) -> PolicyInfo {
        let entry = |resource: &str, actions: &[&str], decision: &str| PolicyEntryInfo {
            resource: resource.into(),
            actions: actions.iter().map(|action| (*action).to_owned()).collect(),
            source_ips: Vec::new(),
            decision: decision.into(),
        };
        let exact = entry(resource, sufficient, "Allow");
        let others: Vec<&str> = ACTIONS.into_iter().filter(|action| !sufficient.contains(action)).collect();
        let entries = match self {
            Self::Exact(action) => vec![entry(resource, &[sufficient[action]], "Allow")],
            Self::DefaultOnly => vec![exact],
            Self::OtherActions => vec![entry(resource, &others, "Allow")],
            Self::NeighbourPrefix => vec![entry(&format!("{resource}-*"), &ACTIONS, "Allow")],
            Self::DenyOverAllow => {
                vec![entry(&format!("{resource}*"), &ACTIONS, "Allow"), entry(resource, sufficient, "Deny")]
            }
            Self::OtherAddress => vec![PolicyEntryInfo { source_ips: vec!["192.0.2.0/24".into()], ..exact }],
        };
        PolicyInfo { policy_type: matches!(self, Self::DefaultOnly).then(|| "Default".into()), entries }
    }
}

pub(super) struct Matrix {
    pub(super) users: UserTable,
    pub(super) cells: BTreeMap<Caller, Vec<(Sample, Outcome)>>,
}

impl Matrix {
    /// Has cells for every request code. The server must not support a code without a sample.
    pub(super) fn new(samples: &[Sample]) -> Self {
        let mut matrix = Self { users: common_users(), cells: BTreeMap::new() };
        for (code, _) in request::ALL {
            let mut of_code: Vec<Sample> = samples.iter().copied().filter(|sample| sample.0 == *code).collect();
            if of_code.is_empty() {
                of_code.push((*code, Needs::Unsupported, "", ""));
            }
            for sample in of_code {
                matrix.add_common_callers(sample);
                if let Needs::Rights(rights) = sample.1 {
                    // Samples with equal needs share their users, which keeps the table small.
                    let first = samples.iter().position(|other| other.1 == sample.1).unwrap();
                    matrix.add_grants(sample, rights, first);
                }
            }
        }
        matrix
    }

    fn add_common_callers(&mut self, sample: Sample) {
        let [listless, wildcard, super_user, node] = match sample.1 {
            Needs::Rights([]) => [Admitted; 4],
            Needs::Rights(_) => [Denied, Admitted, Admitted, Admitted],
            Needs::SuperUser => [Denied, Denied, Admitted, Admitted],
            Needs::Node => [Denied, Denied, Denied, Admitted],
            Needs::Unsupported => [Unsupported; 4],
        };
        for (caller, expected) in [
            (Caller::Unsigned, Unauthenticated),
            (Caller::user("unknown"), Unauthenticated),
            (Caller::User("super".into(), "wrong"), Unauthenticated),
            (Caller::user("disabled"), Unauthenticated),
            (Caller::user("listless"), listless),
            (Caller::user("wildcard"), wildcard),
            (Caller::user("super"), super_user),
            (Caller::Node, node),
        ] {
            self.cells.entry(caller).or_default().push((sample, expected));
        }
    }

    fn add_grants(&mut self, sample: Sample, rights: &[Right], number: usize) {
        for (varied, right) in rights.iter().enumerate() {
            for (grant, expected) in Grant::all(*right) {
                let name = format!("{grant:?}-{varied}-{number}").replace('(', "-").replace(')', "");
                if self.users.get(&name).is_none() {
                    let mut policies: Vec<_> = rights.iter().map(|right| Grant::Exact(0).policy(*right)).collect();
                    policies[varied] = grant.policy(*right);
                    self.users.add_user(&name, PASSWORD, UserType::Normal).unwrap();
                    self.users.put_acl(&AclInfo { subject: format!("User:{name}"), policies }).unwrap();
                }
                self.cells.entry(Caller::user(&name)).or_default().push((sample, expected));
            }
        }
    }
}

fn common_users() -> UserTable {
    let mut users = UserTable::default();
    for name in ["super", "disabled"] {
        users.add_user(name, PASSWORD, UserType::Super).unwrap();
    }
    for name in ["listless", "wildcard", "spare", "obsolete"] {
        users.add_user(name, PASSWORD, UserType::Normal).unwrap();
    }
    users.allow("wildcard", "*", &[mq_auth::Action::All]).unwrap();
    users.allow("spare", "Topic:spare", &[mq_auth::Action::Get]).unwrap();
    let disabled = UserInfo { username: "disabled".into(), user_status: Some("disable".into()), ..UserInfo::default() };
    users.update_user(&disabled).unwrap();
    users
}
