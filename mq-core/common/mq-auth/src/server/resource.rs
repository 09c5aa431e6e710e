//! What a request touches, and the patterns by which entries name it.

use std::fmt;

use mq_protocol::pop;
use mq_protocol::topic::{MAX_RETRY_TOPIC_BYTES, RETRY_PREFIX};
use serde::{Deserialize, Serialize};

use super::error::UserError;
use super::keywords::ResourceType;

/// One cluster, topic or group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a> {
    pub kind: ResourceType,
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    #[must_use]
    pub const fn cluster(name: &'a str) -> Self {
        Self { kind: ResourceType::Cluster, name }
    }

    #[must_use]
    pub const fn group(name: &'a str) -> Self {
        Self { kind: ResourceType::Group, name }
    }

    /// A topic. The retry topics `%RETRY%G` and `%RETRY%G+T` are the group G.
    ///
    /// The pop retry topic `%RETRY%G_T` is also the retry topic of the group `G_T`, and counts as that group.
    #[must_use]
    pub fn topic(name: &'a str) -> Self {
        match name.strip_prefix(RETRY_PREFIX) {
            Some(rest) => Self::group(rest.split_once('+').map_or(rest, |(group, _)| group)),
            None => Self { kind: ResourceType::Topic, name },
        }
    }

    /// A topic that `group` pops or acknowledges. The group's pop retry topics are their original topic. The caller
    /// also authorizes the group.
    #[must_use]
    pub fn popped_topic(name: &'a str, group: &str) -> Self {
        Self::topic(pop::normal_topic(name, group))
    }

    /// Reads a text like `Topic:orders`.
    pub fn parse(text: &'a str) -> Result<Self, UserError> {
        let (kind, name) = split_type(text)?;
        Ok(if kind == ResourceType::Topic { Self::topic(name) } else { Self { kind, name } })
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

fn split_type(text: &str) -> Result<(ResourceType, &str), UserError> {
    match text.trim().split_once(':') {
        Some((kind, name)) if (1..=MAX_RETRY_TOPIC_BYTES).contains(&name.len()) => Ok((kind.parse()?, name)),
        _ => Err(UserError::invalid("resource", text, "write a type and a name, like Topic:orders")),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(super) enum ResourcePattern {
    Any,
    /// The empty prefix matches the whole type.
    Prefix(ResourceType, String),
    Exact(ResourceType, String),
}

impl ResourcePattern {
    pub(super) fn parse(text: &str) -> Result<Self, UserError> {
        if text.trim() == "*" {
            return Ok(Self::Any);
        }
        let (kind, name) = split_type(text)?;
        let prefix = name.strip_suffix('*');
        // Such entries would never match, so a Deny would have no effect.
        if prefix
            .unwrap_or(name)
            .contains(|letter: char| letter == '*' || letter.is_whitespace() || letter.is_control())
        {
            return Err(UserError::invalid("resource", text, "a name has no spaces, and * only at its end"));
        }
        if kind == ResourceType::Topic && name.starts_with(RETRY_PREFIX) {
            return Err(UserError::invalid(
                "resource",
                text,
                "a retry topic belongs to its group, so write Group:NAME",
            ));
        }
        Ok(prefix.map_or_else(|| Self::Exact(kind, name.to_owned()), |prefix| Self::Prefix(kind, prefix.to_owned())))
    }

    pub(super) fn matches(&self, resource: Resource<'_>) -> bool {
        match self {
            Self::Any => true,
            Self::Prefix(kind, prefix) => *kind == resource.kind && resource.name.starts_with(prefix.as_str()),
            Self::Exact(kind, name) => *kind == resource.kind && resource.name == name.as_str(),
        }
    }

    /// Among the patterns that match a resource, the one with the highest value decides.
    pub(super) fn specificity(&self) -> usize {
        match self {
            Self::Any => 0,
            Self::Prefix(_, prefix) => 1 + prefix.len(),
            Self::Exact(..) => usize::MAX,
        }
    }
}

impl fmt::Display for ResourcePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("*"),
            Self::Prefix(kind, prefix) => write!(f, "{kind}:{prefix}*"),
            Self::Exact(kind, name) => write!(f, "{kind}:{name}"),
        }
    }
}

impl TryFrom<String> for ResourcePattern {
    type Error = UserError;

    fn try_from(text: String) -> Result<Self, UserError> {
        Self::parse(&text)
    }
}

impl From<ResourcePattern> for String {
    fn from(pattern: ResourcePattern) -> Self {
        pattern.to_string()
    }
}
