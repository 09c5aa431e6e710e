//! `make replay-apache`: public tickets about transactional messages, played against Apache RocketMQ's own broker and ours
//! by the same code in one run; a table of what each of them did. Fails when ours is wrong.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context, Result, bail};
use clap::Args;
use mq_bench::table::MarkdownTable;
use mq_lab::replay::{
    BrokerSettingsPreset, IssueReplayResult, IssueReplayScenario, ReplayHarness, ScenarioOutcome, UNREPLICATED,
    scenarios, unreplicated,
};
use mq_testkit::apache::{ApacheBroker, ApacheOptions};
use mq_testkit::process::{MqProcess, mq_binary};

#[derive(Args)]
pub(crate) struct ReplayOptions {
    /// Plays only scenarios whose tickets contain this.
    #[arg(long, default_value = "")]
    ticket: String,
    /// A page whose table is replaced.
    #[arg(long)]
    page: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BrokerKind {
    Apache,
    Ours,
}

/// By ticket.
type OutcomesByTicket = BTreeMap<&'static str, ScenarioOutcome>;

pub(crate) fn run(options: &ReplayOptions) -> Result<()> {
    mq_binary()?;
    let is_selected = |tickets: &str| tickets.contains(&options.ticket);
    let played: Vec<IssueReplayScenario> =
        scenarios().into_iter().filter(|scenario| is_selected(scenario.tickets)).collect();
    let [apache, ours] = thread::scope(|scope| {
        [BrokerKind::Apache, BrokerKind::Ours]
            .map(|kind| {
                let played = &played;
                scope.spawn(move || play(kind, played))
            })
            .map(|column| column.join().expect("a scenario does not panic"))
    });
    let (apache, ours) = (apache.context("Apache's broker")?, ours.context("our broker")?);
    let mut rows: Vec<_> = played.iter().map(|scenario| row(scenario, &apache, &ours)).collect();
    if is_selected(UNREPLICATED) {
        let played = unreplicated().context("clients of a broker without its replica")?;
        writeln!(std::io::stderr(), "{}: {}; {}", played.tickets, played.apache.observed, played.ours.observed)?;
        rows.push(played);
    }
    let table = table(&rows);
    write!(std::io::stdout(), "{table}")?;
    if let Some(page) = &options.page {
        replace_table(page, &table)?;
    }
    let wrong: Vec<_> = rows.iter().filter(|row| !row.ours.is_correct).map(|row| row.tickets).collect();
    if !wrong.is_empty() {
        bail!("ours is wrong in {}", wrong.join(", "));
    }
    Ok(())
}

/// Replaces the text between the two marker lines of a page.
fn replace_table(page: &Path, table: &str) -> Result<()> {
    const BEGIN: &str = "<!-- make replay-apache -->";
    const END: &str = "<!-- end of make replay-apache -->";
    let old = std::fs::read_to_string(page).with_context(|| format!("cannot read {}", page.display()))?;
    let (before, rest) = old.split_once(BEGIN).with_context(|| format!("{} lacks {BEGIN}", page.display()))?;
    let (_, after) = rest.split_once(END).with_context(|| format!("{} lacks {END}", page.display()))?;
    Ok(std::fs::write(page, format!("{before}{BEGIN}\n{table}{END}{after}"))?)
}

/// One broker after the other on fresh files, one for each setting.
fn play(kind: BrokerKind, played: &[IssueReplayScenario]) -> Result<OutcomesByTicket> {
    let mut column = OutcomesByTicket::new();
    for profile in BrokerSettingsPreset::ALL {
        let scenarios: Vec<_> = played.iter().filter(|scenario| scenario.profile == profile).collect();
        if scenarios.is_empty() {
            continue;
        }
        let directory = tempfile::tempdir()?;
        let broker = BrokerProcess::start(kind, directory.path(), profile)?;
        let harness = ReplayHarness { broker: broker.address(), profile };
        for scenario in scenarios {
            let outcome = (scenario.run)(&harness).with_context(|| scenario.tickets)?;
            writeln!(std::io::stderr(), "{kind:?}, {}: {}", scenario.tickets, outcome.observed)?;
            column.insert(scenario.tickets, outcome);
        }
    }
    Ok(column)
}

enum BrokerProcess {
    Apache(ApacheBroker),
    Ours(MqProcess),
}

impl BrokerProcess {
    fn start(kind: BrokerKind, directory: &Path, profile: BrokerSettingsPreset) -> Result<Self> {
        let configuration = profile.configuration();
        if kind == BrokerKind::Apache {
            let options = ApacheOptions { configuration, ..ApacheOptions::new(directory) };
            return Ok(Self::Apache(ApacheBroker::start(options)?));
        }
        let mut process = MqProcess::new(directory, &configuration)?;
        process.start()?;
        Ok(Self::Ours(process))
    }

    fn address(&self) -> std::net::SocketAddr {
        match self {
            Self::Apache(broker) => broker.broker,
            Self::Ours(process) => process.broker,
        }
    }
}

fn row(scenario: &IssueReplayScenario, apache: &OutcomesByTicket, ours: &OutcomesByTicket) -> IssueReplayResult {
    let IssueReplayScenario { tickets, action, expected, .. } = *scenario;
    IssueReplayResult { tickets, action, expected, apache: apache[tickets].clone(), ours: ours[tickets].clone() }
}

fn table(rows: &[IssueReplayResult]) -> String {
    let header = ["apache/rocketmq", "what is done", "right is", "Apache RocketMQ 5.5", "", "ours", ""];
    let mut table = MarkdownTable::new(header, header.len());
    let verdict = |outcome: &ScenarioOutcome| if outcome.is_correct { "right" } else { "**wrong**" };
    for IssueReplayResult { tickets, action, expected, apache, ours } in rows {
        let cells: [&str; 7] =
            [tickets, action, expected, &apache.observed, verdict(apache), &ours.observed, verdict(ours)];
        table.push(cells.map(String::from));
    }
    let correct =
        |column: fn(&IssueReplayResult) -> &ScenarioOutcome| rows.iter().filter(|row| column(row).is_correct).count();
    let (apache, ours) = (correct(|row| &row.apache), correct(|row| &row.ours));
    format!("{table}\n\nApache: {apache} of {} right. Ours: {ours}.\n", rows.len())
}
