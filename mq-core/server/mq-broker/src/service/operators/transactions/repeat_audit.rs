//! Audits an operator's request that a consumer repeats an effect. The audit line is written before the consumer gets
//! the request.

use serde::Serialize;

use super::operator_label;
use crate::broker::AuditRecorder;
use crate::error::BrokerError;
use crate::peers::connection::Connection;

/// A line of the audit file.
#[derive(Serialize)]
struct RepeatEffectAuditEntry<'l> {
    at: i64,
    by: &'l str,
    action: &'l str,
    group: &'l str,
    /// The message's offset id.
    message: &'l str,
}

/// Writes the audit line and returns once it is on disk. `by` is the operator's name.
pub(crate) fn audit_repeat(
    trail: AuditRecorder<'_>,
    group: &str,
    message: &str,
    by: &str,
    from: &Connection,
) -> Result<(), BrokerError> {
    let at = trail.clock.now().0;
    let by = operator_label(by, from);
    trail
        .write(&RepeatEffectAuditEntry { at, by: &by, action: "repeat", group, message })
        .map_err(|error| BrokerError::not_audited(&error))
}
