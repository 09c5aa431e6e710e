//! `mq admin txn`: half messages without a verdict, and parked ones.

mod resume;

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand, ValueEnum};
use mq_admin::{Admin, Master};
use mq_client::UnixMillis;
use mq_protocol::body::{
    HalfMessageRow, TxnActionRequest, TxnDetails, TxnListQuery, TxnPage, TxnSelector, TxnState, TxnVerdict,
};
use mq_protocol::transaction::{TxnActor, TxnEvent};
use serde::Serialize;
use serde_json::Value;

use crate::options::confirmation::prompt_for_name;
use crate::output::{OutputTable, timestamp};
use resume::ResumeOptions;

#[derive(Debug, Subcommand)]
pub(super) enum TxnSubcommand {
    /// Lists half messages without a verdict: their age, producer, number of checks, and the next check.
    ///
    /// Checks do not count while no producer is connected. The count restarts when the producer reports an open
    /// transaction, or an unavailable or wrong database.
    ///
    /// The reason `rollback not from the sender` means that only other gRPC clients responded with a rollback, which
    /// proves nothing about the sender's database. Resume such a message if the sender has committed and runs again,
    /// and otherwise resolve it. After a restart of the broker, its reason may be `no verdict` instead.
    List(TxnListOptions),
    /// Shows a half message with all checks, responses and actions of operators.
    Show {
        #[command(flatten)]
        selector: HalfMessageSelector,
    },
    /// Checks a half message now. The check counts toward the limit, like any other.
    Check {
        #[command(flatten)]
        selector: HalfMessageSelector,
        #[command(flatten)]
        by: OperatorName,
    },
    /// Commits or rolls back a half message by hand. The first verdict is final, so look into the producer's database first.
    ///
    /// Confirm with the id in the column `transaction` of `txn list`. The SDK's log and marker use another id, which is
    /// in the message's property CHECKBACK_TX_ID. If the disk or the replicas do not confirm in time, the command fails
    /// but may still take effect. `mq outbox compare` finds a wrong verdict.
    Resolve {
        #[command(flatten)]
        selector: HalfMessageSelector,
        verdict: VerdictArgument,
        #[command(flatten)]
        confirm: TxnConfirmation,
        #[command(flatten)]
        by: OperatorName,
    },
    /// Resumes checks of a parked half message and of the other messages of its transaction, or of all parked ones.
    ///
    /// You can safely repeat the command after an interruption.
    Resume(ResumeOptions),
    /// Shows the newest entries of the audit log: who checked, resolved, resumed or repeated what, and the outcome.
    Audit {
        /// A broker's name or address [default: all brokers].
        #[arg(long)]
        broker: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(super) struct OperatorName {
    /// Your name for the audit log. The broker adds your address.
    #[arg(long, value_name = "NAME", env = "USER", hide_env_values = true, default_value = "")]
    by: String,
}

impl OperatorName {
    pub(super) fn name(&self) -> &str {
        &self.by
    }
}

#[derive(Debug, Args)]
pub(super) struct TxnListOptions {
    /// List parked half messages instead.
    #[arg(long)]
    parked: bool,
    /// Only the parked ones that are not yet resumed or resolved.
    #[arg(long, requires = "parked")]
    waiting: bool,
    #[arg(long)]
    group: Option<String>,
    /// Only messages for this topic.
    #[arg(long)]
    topic: Option<String>,
    /// A broker's name or address [default: all brokers].
    #[arg(long)]
    broker: Option<String>,
    /// Begin with this number.
    #[arg(long, default_value_t = 0)]
    from: u64,
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=TxnListQuery::MAX_ROWS as i64))]
    limit: u32,
}

#[derive(Debug, Args)]
pub(super) struct HalfMessageSelector {
    /// The number in `txn list`, or for a parked half message also `p` and the number in `txn list --parked`.
    half: HalfOrParkedOffset,
    /// A broker's name or address; required if there are several brokers.
    #[arg(long)]
    broker: Option<String>,
}

/// The number of a half message (`7`) or of a parked copy (`p7`).
#[derive(Clone, Copy, Debug)]
enum HalfOrParkedOffset {
    Half(u64),
    Parked(u64),
}

impl FromStr for HalfOrParkedOffset {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        match text.strip_prefix('p') {
            Some(copy) => copy.parse().map(Self::Parked),
            None => text.parse().map(Self::Half),
        }
    }
}

impl HalfOrParkedOffset {
    /// Splits the number into the fields `half` and `parked` of requests.
    fn split(self) -> (Option<u64>, Option<u64>) {
        match self {
            Self::Half(half) => (Some(half), None),
            Self::Parked(copy) => (None, Some(copy)),
        }
    }
}

impl fmt::Display for HalfOrParkedOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Half(half) => half.fmt(f),
            Self::Parked(copy) => write!(f, "p{copy}"),
        }
    }
}

#[derive(Debug, Args)]
pub(super) struct TxnConfirmation {
    /// Confirm with the transaction's id instead of typing it at the prompt.
    #[arg(long, value_name = "TRANSACTION ID")]
    confirm: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum VerdictArgument {
    Commit,
    Rollback,
}

impl TxnConfirmation {
    /// Returns the confirmation from the option, or else prompts for it once `check` allows the action. A wrong confirmation goes to
    /// the broker, which rejects and audits it.
    fn get_or_prompt(&self, action: &str, id: &str, check: impl FnOnce() -> Result<()>) -> Result<String> {
        if let Some(id) = &self.confirm {
            return Ok(id.clone());
        }
        check()?;
        let typed = prompt_for_name(action, id)?;
        ensure!(!typed.is_empty(), "nothing was done: {id} was not typed (--confirm skips the question)");
        Ok(typed)
    }
}

impl TxnSubcommand {
    pub(super) fn is_mutating(&self) -> bool {
        matches!(self, Self::Check { .. } | Self::Resolve { .. } | Self::Resume(_))
    }
}

pub(super) async fn txn(admin: &Admin, command: &TxnSubcommand) -> Result<OutputTable> {
    match command {
        TxnSubcommand::List(options) => list(admin, options).await,
        TxnSubcommand::Show { selector } => {
            let (_, shown) = selector.find(admin).await?;
            Ok(details(&shown)?.document(serde_json::to_value(&shown)?))
        }
        TxnSubcommand::Check { selector, by } => {
            let (broker, _) = selector.find(admin).await?;
            let action = selector.action(String::new(), None, by);
            Ok(OutputTable::done(admin.check_transaction(&broker, &action).await?))
        }
        TxnSubcommand::Resolve { selector, verdict, confirm, by } => {
            let (broker, TxnDetails { half, members, .. }) = selector.find(admin).await?;
            let (verdict, will) = match verdict {
                VerdictArgument::Commit => (TxnVerdict::Commit, "be published"),
                VerdictArgument::Rollback => (TxnVerdict::Rollback, "never be published"),
            };
            let all = match (members.len().saturating_sub(1), half.parts) {
                (0, 0 | 1) => String::new(),
                (0, parts) => format!(" with all of its {parts} messages"),
                (others, _) => format!(" and {others} others"),
            };
            let what =
                format!("half message {}{all} of group {} for {} will {will}", selector.half, half.group, half.topic);
            let confirm = confirm.get_or_prompt(&what, &half.transaction_id, || selector.ensure_resolvable(&half))?;
            Ok(OutputTable::done(
                admin.resolve_transaction(&broker, &selector.action(confirm, Some(verdict), by)).await?,
            ))
        }
        TxnSubcommand::Resume(options) => resume::resume(admin, options).await,
        TxnSubcommand::Audit { broker } => audit(admin, broker.as_deref()).await,
    }
}

async fn audit(admin: &Admin, broker: Option<&str>) -> Result<OutputTable> {
    let columns = ["broker", "at", "by", "action", "change", "group", "transaction", "outcome"];
    let mut table = OutputTable::new(&columns).times(&["at"]).optional(&["broker", "change", "group", "transaction"]);
    for master in admin.masters_named(broker).await? {
        for line in admin.audit(&master).await? {
            table.row([
                master.name.as_str().into(),
                timestamp::format(UnixMillis(line.at)),
                line.by.into(),
                line.action.into(),
                line.change.into(),
                line.group.into(),
                line.transaction.into(),
                line.outcome.into(),
            ]);
        }
    }
    Ok(table)
}

impl HalfMessageSelector {
    async fn find(&self, admin: &Admin) -> Result<(Master, TxnDetails)> {
        let broker = single_broker(admin, self.broker.as_deref()).await?;
        let (half, parked) = self.half.split();
        match admin.transaction(&broker, &TxnSelector { half, parked, ..TxnSelector::default() }).await? {
            Some(shown) => Ok((broker, shown)),
            None => anyhow::bail!("{} has no half message {}, or it was removed", broker.name, self.half),
        }
    }

    fn ensure_resolvable(&self, half: &HalfMessageRow) -> Result<()> {
        ensure!(matches!(half.state, TxnState::Open | TxnState::Parked), self.already_ended(half));
        Ok(())
    }

    fn ensure_resumable(&self, half: &HalfMessageRow) -> Result<()> {
        ensure!(
            half.state != TxnState::Open,
            "half message {} is open, and only parked half messages can be resumed",
            self.half
        );
        ensure!(half.state == TxnState::Parked, self.already_ended(half));
        Ok(())
    }

    /// The error text for a half message that was ended or resumed.
    fn already_ended(&self, half: &HalfMessageRow) -> String {
        let again = half.resumed_as.map(|again| format!(", as half message {again}")).unwrap_or_default();
        format!("half message {} is already {}{again}: nothing was done", self.half, state_name(half.state))
    }

    fn action(
        &self,
        confirm: String,
        verdict: Option<TxnVerdict>,
        OperatorName { by }: &OperatorName,
    ) -> TxnActionRequest {
        let (half, parked) = self.half.split();
        TxnActionRequest { half, parked, confirm, verdict, by: by.clone() }
    }
}

/// Finds the broker of a command about one half message. Numbers are unique on one broker only.
async fn single_broker(admin: &Admin, broker: Option<&str>) -> Result<Master> {
    let mut masters = admin.masters_named(broker).await?;
    let names: Vec<&str> = masters.iter().map(|master| master.name.as_str()).collect();
    ensure!(names.len() == 1, "there are several brokers ({}): choose one with --broker", names.join(", "));
    Ok(masters.remove(0))
}

async fn list(admin: &Admin, options: &TxnListOptions) -> Result<OutputTable> {
    let query = TxnListQuery {
        parked: options.parked,
        waiting: options.waiting,
        from: options.from,
        limit: options.limit as usize,
        group: options.group.clone(),
        topic: options.topic.clone(),
    };
    let mut table = OutputTable::new(&[
        "broker",
        "half",
        "parked",
        "state",
        "age s",
        "group",
        "topic",
        "transaction",
        "keys",
        "client",
        "checks",
        "of",
        "undelivered",
        "next check",
        "reason",
    ])
    .times(&["next check"])
    .optional(&["broker", "client", "of", "undelivered", "topic", "keys", "reason", "next check", "transaction"]);
    let now = timestamp::now();
    let mut remarks = Vec::new();
    let mut pages = Vec::new();
    for master in admin.masters_named(options.broker.as_deref()).await? {
        let page = admin.search_transactions(&master, &query, Duration::MAX).await?;
        pages.push(BrokerTxnPage { broker: master.name.clone(), page: page.clone() });
        page.rows.into_iter().for_each(|half| table.row(row(&master.name, half, now)));
        if let Some(next) = page.next {
            remarks.push(format!("{}: see more with --from {next}", master.name));
        }
        for bad in page.quarantined {
            remarks
                .push(format!("{}: record {} of the half topic is quarantined: {}", master.name, bad.half, bad.reason));
        }
    }
    Ok(table.remarks(remarks).document(serde_json::to_value(pages)?))
}

/// The response to request 7001, with the broker's name.
#[derive(Serialize)]
struct BrokerTxnPage {
    broker: String,
    #[serde(flatten)]
    page: TxnPage,
}

fn row(broker: &str, half: HalfMessageRow, now: UnixMillis) -> [Value; 15] {
    let state = match half.resumed_as {
        Some(again) => format!("resumed as {again}"),
        None => state_name(half.state).to_owned(),
    };
    [
        broker.into(),
        half.half.into(),
        half.parked.map(|copy| HalfOrParkedOffset::Parked(copy).to_string()).into(),
        state.into(),
        (now.0.saturating_sub(half.stored_at).max(0) / 1000).into(),
        half.group.into(),
        half.topic.into(),
        half.transaction_id.into(),
        half.keys.into(),
        half.client.or(half.born_host).into(),
        half.checks.into(),
        half.max_checks.into(),
        half.undelivered.into(),
        half.next_check_at.map_or(Value::Null, |at| timestamp::format(UnixMillis(at))),
        half.reason.into(),
    ]
}

fn state_name(state: TxnState) -> &'static str {
    match state {
        TxnState::Open => "open",
        TxnState::Committed => "committed",
        TxnState::RolledBack => "rolled back",
        TxnState::Parked => "parked",
        TxnState::Resumed => "resumed",
    }
}

/// Shows the fields of a half message, then its history.
fn details(TxnDetails { half, members, history }: &TxnDetails) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["field", "value"]);
    let Value::Object(fields) = serde_json::to_value(half)? else { unreachable!("a struct is an object") };
    for (name, value) in fields {
        let value = match (name.ends_with("At"), value.as_i64()) {
            (true, Some(at)) => timestamp::format_readable(UnixMillis(at)),
            _ => value,
        };
        table.row([name.into(), value]);
    }
    let members: Vec<String> = members.iter().map(ToString::to_string).collect();
    table.row(["members".into(), members.join(" ").into()]);
    for (event, what) in TxnEvent::fold_repeats(history) {
        let by = if event.by == TxnActor::Broker { String::new() } else { format!("{}: ", event.by) };
        table.row([timestamp::format_readable(event.at), format!("{by}{what}").into()]);
    }
    Ok(table)
}

#[cfg(test)]
mod tests {
    use mq_protocol::ids::HalfOffset;
    use mq_protocol::transaction::TxnEventKind;

    use super::*;

    #[test]
    fn details_fold_repeated_events() {
        let check =
            TxnEvent { at: UnixMillis(0), half: HalfOffset(7), kind: TxnEventKind::NoProducer, by: TxnActor::Broker };
        let output = details(&TxnDetails { history: vec![check; 3], ..TxnDetails::default() }).unwrap().render(120);
        assert_eq!(output.matches("no producer connected").count(), 1, "{output}");
        assert!(output.contains("3 times in a row"), "{output}");
    }
}
