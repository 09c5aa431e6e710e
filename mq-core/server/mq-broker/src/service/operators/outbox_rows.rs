//! Has a relay retry or discard a rejected row. The audit gets a line before the relay gets the request, and one with the
//! outcome.

use std::io;

use bytes::Bytes;
use mq_protocol::body::{self, OutboxRowAction, OutboxRowChange};
use mq_protocol::properties::Properties;
use serde::Serialize;
use tracing::warn;

use super::relays::{MAX_QUERY_BYTES, RELAY_TIMEOUT, connected_relay};
use super::transactions::operator_label;
use crate::broker::{Broker, Target};
use crate::error::{BrokerError, ErrorKind};
use crate::peers::client_request::BrokerToClientRequest;
use crate::peers::connection::{ClientCallError, Connection};
use crate::service::completion::ready;
use crate::service::{Completion, Operation, PendingResult, Service};
use crate::tables::audit::AuditEntry;

/// A relay's reason goes into the audit, and any user may register as a relay.
const MAX_REASON_BYTES: usize = 1024;

/// A line of the audit file.
#[derive(Serialize)]
struct RowAuditEntry<'l> {
    at: i64,
    by: &'l str,
    action: &'l str,
    outcome: Option<&'l str>,
}

impl Service {
    pub fn change_outbox_row(&self, from: &Connection, change: OutboxRowChange) -> PendingResult<'_, ()> {
        let by = operator_label(&change.by, from);
        let admission =
            self.begin(from, Operation::ChangeOutboxRow, [Target::GroupAndTopic(&change.group, &change.topic)]);
        admission.run_blocking(move |broker| {
            let relay = connected_relay(broker, &change.group, &change.client_id)?;
            let body = body::to_json(&change);
            if body.len() > MAX_QUERY_BYTES {
                return Err(BrokerError::new(ErrorKind::InvalidArgument, "the names are too long for a row"));
            }
            let action = describe(&change, &relay);
            audit(broker, &by, &action, None).map_err(|error| BrokerError::not_audited(&error))?;
            let broker = broker.clone();
            Ok(Completion::from_future(async move {
                let result = call(&relay, body).await;
                Ok(Completion::blocking(&broker, move |broker| {
                    let outcome = result.as_ref().err().map_or("done", String::as_str);
                    if let Err(error) = audit(broker, &by, &action, Some(outcome)) {
                        warn!(%error, %action, outcome, "checkback/audit.jsonl lacks this outcome");
                    }
                    result.map_err(|reason| BrokerError::new(ErrorKind::FailedPrecondition, reason))?;
                    ready(())
                }))
            }))
        })
    }
}

/// Names the relay's address too, because the outcome is only its word, and a client chooses its own id.
fn describe(change: &OutboxRowChange, relay: &Connection) -> String {
    let OutboxRowChange { action, client_id, database, seq, group, topic, message_id, .. } = change;
    let verb = match action {
        OutboxRowAction::Retry => "retry outbox row",
        OutboxRowAction::Discard => "discard outbox row",
    };
    let row = format!("{seq} of {group} for {topic}, message {message_id}, database {database}");
    AuditEntry::new(verb, &format!("{row}, through the relay at {} ({client_id})", relay.peer())).action
}

fn audit(broker: &Broker, by: &str, action: &str, outcome: Option<&str>) -> io::Result<()> {
    broker.audit_trail().write(&RowAuditEntry { at: broker.clock.now().0, by, action, outcome })
}

/// The error is the reason for the operator.
async fn call(relay: &Connection, body: Bytes) -> Result<(), String> {
    let reply = match relay.call(BrokerToClientRequest::ChangeOutboxRow { body }, RELAY_TIMEOUT).await {
        Ok(reply) => reply,
        Err(ClientCallError::Timeout(_) | ClientCallError::Closed(_)) => {
            return Err("the relay has not responded, and may have changed the row".to_owned());
        }
    };
    match reply.error_code {
        None => Ok(()),
        Some(_) if reply.is_unsupported => {
            Err("the relay is too old for this: upgrade it, or use `mq outbox` with the database's URL".to_owned())
        }
        Some(_) => {
            let reason = Properties::one_line(&reply.remark.unwrap_or_default(), MAX_REASON_BYTES);
            Err(format!("the relay has failed: {reason}"))
        }
    }
}
