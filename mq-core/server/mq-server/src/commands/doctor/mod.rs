//! `mq doctor`: checks this machine for what a broker needs, and says how to fix it.
//!
//! `facts` reads the machine, `checks` decides, `security` and `tier` do both for their subjects, and this file reports. Nothing is changed,
//! but a small file that measures the disk is written and removed again.

mod checks;
mod facts;
mod security;
mod tier;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use crate::options::security::ServerSecurityFlags;
use crate::options::servers::NAMESRV_PORT;
use crate::options::settings::{self, BrokerConfigOptions};
use crate::output::OutputTable;
use crate::store_directory::nodes;

#[derive(Debug, Args)]
pub(crate) struct DoctorOptions {
    #[command(flatten)]
    store: BrokerConfigOptions,
    /// Name servers, `host:port` each, separated by `;`. Overrides namesrvAddr of broker.conf.
    #[arg(short, long, value_name = "ADDRESSES", env = "NAMESRV_ADDR")]
    namesrv: Option<String>,
    /// The port of a name server on this machine [default: 9876 or the store's own, or none if the settings or --namesrv name the name servers].
    #[arg(long)]
    namesrv_port: Option<u16>,
    #[command(flatten)]
    security: ServerSecurityFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "UPPERCASE")]
enum CheckStatus {
    Ok,
    /// A broker works now, but may not under load or later.
    Warn,
    /// A broker does not start, or loses messages.
    Fail,
}

/// One line of the report.
#[derive(Debug, Serialize)]
struct CheckResult {
    verdict: CheckStatus,
    what: &'static str,
    found: String,
    /// Empty if there is nothing to do.
    fix: String,
}

impl CheckResult {
    fn ok(what: &'static str, found: impl Into<String>) -> Self {
        Self { verdict: CheckStatus::Ok, what, found: found.into(), fix: String::new() }
    }

    fn warn(what: &'static str, found: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { verdict: CheckStatus::Warn, what, found: found.into(), fix: fix.into() }
    }

    fn fail(what: &'static str, found: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { verdict: CheckStatus::Fail, what, found: found.into(), fix: fix.into() }
    }
}

/// The command fails if a check fails. Warnings are only printed.
pub(crate) fn run(options: &DoctorOptions) -> Result<OutputTable> {
    let mut config = settings::load_with_name_servers(&options.store, options.namesrv.as_deref())?;
    options.security.apply(&mut config.security_settings);
    settings::find_own_address(&mut config);
    let saved = nodes::saved_ports(&config.store_root)?;
    config.listen_port = options.store.port.or(saved.replicas.first().copied()).unwrap_or(config.listen_port);
    let default_port = saved.name_servers.first().copied().unwrap_or(NAMESRV_PORT);
    let namesrv_port = options.namesrv_port.or(config.name_servers.is_empty().then_some(default_port));
    let system = facts::SystemFacts::gather(&config, namesrv_port);
    let mut findings = checks::all(&system);
    findings.extend(security::all(&config));
    findings.extend(tier::check(&config, system.segments == 0));
    let failed = findings.iter().filter(|finding| finding.verdict == CheckStatus::Fail).count();
    let failure = (failed > 0).then(|| format!("{failed} of {} checks failed", findings.len()));
    Ok(table(&findings).document(serde_json::to_value(&findings)?).failures(failure.into_iter().collect()))
}

fn table(findings: &[CheckResult]) -> OutputTable {
    let mut table = OutputTable::new(&["", "what", "found", "what to do"]);
    for CheckResult { verdict, what, found, fix } in findings {
        let verdict = format!("{verdict:?}").to_uppercase();
        table.row([verdict.into(), (*what).into(), found.as_str().into(), fix.as_str().into()]);
    }
    table
}
