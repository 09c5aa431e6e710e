//! The command `seckill-demo fault`, which asks the running demo.

use std::io::Write;
use std::net::SocketAddr;
use std::process::ExitCode;

use anyhow::{Context, Result};
use comfy_table::{ContentArrangement, Table, presets};
use serde_json::Value;
use shop_platform::http::http_client;

use super::{Fault, FaultError, FaultOutcome, FaultSwitchDescription};
use crate::config::FaultArgs;
use crate::stack::api_client::ApiClient;

/// The exit status is 0 only if the shop did what was expected.
pub async fn run(args: FaultArgs) -> Result<ExitCode> {
    let mut out = std::io::stdout();
    let Some(fault) = args.name else {
        writeln!(out, "{}", list())?;
        // The list also works without a running demo.
        let switches = ApiClient::operator(&http_client()).get(args.at, "/faults").await.unwrap_or_default();
        for switch in switches.as_array().into_iter().flatten() {
            if let Some(reason) = serde_json::from_value::<Option<FaultError>>(switch["unavailable"].clone())? {
                writeln!(out, "{} is unavailable: {reason}", switch["name"])?;
            }
        }
        return Ok(ExitCode::SUCCESS);
    };
    let outcome = request_fault(fault, args.at).await?;
    let observed = if outcome.holds { "observed" } else { "NOT AS EXPECTED" };
    let seconds = outcome.took_ms as f64 / 1000.0;
    writeln!(out, "expected: {}\n{observed}: {} ({seconds:.1} s)", outcome.expected, outcome.observed)?;
    Ok(if outcome.holds { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn request_fault(fault: Fault, at: SocketAddr) -> Result<FaultOutcome> {
    let path = format!("/faults/{}", fault.name());
    let response = ApiClient::operator(&http_client()).post(at, &path, &Value::Null).await;
    let response =
        response.with_context(|| format!("the demo at {at} did not switch the fault on; `make demo` starts one"))?;
    Ok(serde_json::from_value(response)?)
}

fn list() -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(["fault", "what happens", "expected"]);
    for FaultSwitchDescription { name, happens, expected } in Fault::ALL.map(Fault::switch) {
        table.add_row([&name.name(), happens, expected]);
    }
    table
}
