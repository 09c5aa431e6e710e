//! The entries of an access list, and the decision that they yield.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use mq_protocol::body::PolicyEntryInfo;
use serde::{Deserialize, Serialize};

use super::error::{UserError, check_limit};
use super::keywords::{Action, Effect, PolicyType};
use super::resource::{Resource, ResourcePattern};

/// Every request searches the ranges of its matching entries linearly.
const MAX_SOURCE_RANGES: usize = 64;

/// One rule: it allows or denies actions on resources, from some addresses or from all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct PolicyEntry {
    pub(super) policy_type: PolicyType,
    pub(super) resource: ResourcePattern,
    actions: Vec<Action>,
    source_ips: Vec<SourceRange>,
    decision: Effect,
}

impl PolicyEntry {
    pub(super) fn parse(policy_type: PolicyType, info: &PolicyEntryInfo) -> Result<Self, UserError> {
        let mut actions = info.actions.iter().map(|action| action.parse()).collect::<Result<Vec<Action>, _>>()?;
        actions.sort_unstable();
        actions.dedup();
        let ranges = info.source_ips.iter().filter(|range| !range.trim().is_empty());
        Ok(Self {
            policy_type,
            resource: ResourcePattern::parse(&info.resource)?,
            actions,
            source_ips: ranges.cloned().map(SourceRange::try_from).collect::<Result<_, _>>()?,
            decision: info.decision.parse()?,
        })
    }

    pub(super) fn validate(&self) -> Result<(), UserError> {
        if self.actions.is_empty() {
            return Err(UserError::Invalid(format!("the entry for {} has no actions", self.resource)));
        }
        check_limit(self.source_ips.len(), MAX_SOURCE_RANGES, "source addresses in an entry")
    }

    #[must_use]
    pub fn info(&self) -> PolicyEntryInfo {
        PolicyEntryInfo {
            resource: self.resource.to_string(),
            actions: self.actions.iter().map(Action::to_string).collect(),
            source_ips: self.source_ips.iter().cloned().map(String::from).collect(),
            decision: self.decision.to_string(),
        }
    }

    fn matches(&self, address: IpAddr, resource: Resource<'_>, actions: &[Action]) -> bool {
        self.resource.matches(resource)
            && actions.iter().any(|action| self.actions.contains(action) || self.actions.contains(&Action::All))
            && (self.source_ips.is_empty() || self.source_ips.iter().any(|range| range.0.contains(&address)))
    }
}

impl fmt::Display for PolicyEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let info = self.info();
        write!(f, "{} {} on {}", info.decision, info.actions.join(","), info.resource)?;
        if info.source_ips.is_empty() { Ok(()) } else { write!(f, " from {}", info.source_ips.join(",")) }
    }
}

/// An address or a CIDR range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct SourceRange(IpNet);

impl TryFrom<String> for SourceRange {
    type Error = UserError;

    fn try_from(text: String) -> Result<Self, UserError> {
        let invalid = || UserError::invalid("source address", &text, "write an IP address or a range like 10.0.0.0/8");
        let range = text.trim().parse::<IpNet>().or_else(|_| text.trim().parse::<IpAddr>().map(IpNet::from));
        let range = range.map_err(|_| invalid())?;
        // Peers are compared in their IPv4 form, so a range within ::ffff:0:0/96 needs that form too.
        let address = range.addr().to_canonical();
        let dropped_bits = if address == range.addr() { 0 } else { 96 };
        let bits = range.prefix_len().checked_sub(dropped_bits).ok_or_else(invalid)?;
        IpNet::new(address, bits).map(Self).map_err(|_| invalid())
    }
}

impl From<SourceRange> for String {
    fn from(SourceRange(range): SourceRange) -> Self {
        if range.prefix_len() == range.max_prefix_len() { range.addr().to_string() } else { range.to_string() }
    }
}

/// Whether a user may do something, and why. `Display` gives the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Decision<'a> {
    SuperUser,
    Entry(&'a PolicyEntry),
    NoEntry,
    DisabledUser,
}

impl<'a> Decision<'a> {
    /// Finds the deciding entry: Custom before Default, then the most specific resource, then Deny before Allow.
    pub(super) fn of(entries: &'a [PolicyEntry], address: IpAddr, resource: Resource<'_>, actions: &[Action]) -> Self {
        let address = address.to_canonical();
        let matching = entries.iter().filter(|entry| entry.matches(address, resource, actions));
        let deciding = matching.max_by_key(|entry| {
            (entry.policy_type == PolicyType::Custom, entry.resource.specificity(), entry.decision == Effect::Deny)
        });
        deciding.map_or(Self::NoEntry, Self::Entry)
    }

    #[must_use]
    pub fn is_allowed(self) -> bool {
        match self {
            Self::SuperUser => true,
            Self::Entry(entry) => entry.decision == Effect::Allow,
            Self::NoEntry | Self::DisabledUser => false,
        }
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SuperUser => f.write_str("the user is a Super user"),
            Self::Entry(entry) => write!(f, "the {} entry \"{entry}\" decides", entry.policy_type),
            Self::NoEntry => f.write_str("no entry of the user's access list matches"),
            Self::DisabledUser => f.write_str("the user is disabled"),
        }
    }
}
