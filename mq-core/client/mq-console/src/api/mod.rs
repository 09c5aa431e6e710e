//! The handlers, with a file for each page. A handler asks `Admin`, and turns the responses into the rows of its page.

mod attention;
pub(crate) mod brokers;
pub(crate) mod dead_letters;
pub(crate) mod groups;
mod held;
mod members;
pub(crate) mod message_list;
pub(crate) mod messages;
mod nodes;
pub(crate) mod outboxes;
pub(crate) mod overview;
pub(crate) mod producers;
pub(crate) mod rates;
pub(crate) mod resets;
pub(crate) mod search;
pub(crate) mod session;
pub(crate) mod time_series;
pub(crate) mod timers;
pub(crate) mod topics;
pub(crate) mod traces;
pub(crate) mod transactions;
pub(crate) mod users;

use schemars::JsonSchema;
use serde::Deserialize;

/// The body of an action that needs nothing but its confirmation.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ConfirmationBody {
    /// The name of the action's target, as the operator has typed it.
    confirm: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct GroupPath {
    group: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct TopicPath {
    topic: String,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct BrokerQuery {
    /// A broker's name. Without it, the first Checkback master is used.
    #[serde(default, deserialize_with = "crate::tables::non_empty")]
    broker: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct SearchQuery {
    /// A part of the group's name, in any case.
    search: Option<String>,
}

/// Returns the name for the audit, to which the broker adds the user and the console's address.
fn operator(typed: Option<&str>) -> String {
    typed.map(str::trim).filter(|name| !name.is_empty()).unwrap_or("console").to_owned()
}
