//! Runs the commands that the home page shows. They kill the order service.

use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use tokio::process::Command;
use tokio::time::timeout;

use super::shop::{ShopDriver, TIMEOUT, until};
use crate::stack::shell_commands::ExampleCommandContext;

pub(super) async fn run(shop: ShopDriver, commands: ExampleCommandContext) -> Result<String> {
    for (lines, wanted) in [
        (commands.flash_sale(), [r#""state":"ordered""#, r#""orders":1"#]),
        (commands.payment(), [r#""gateway_id":"#, "nothing is missing"]),
    ] {
        let seen = paste(&lines).await?;
        if let Some(missing) = wanted.iter().find(|wanted| !seen.contains(**wanted)) {
            bail!("{missing} is not in what the lines printed: {seen}");
        }
    }
    let ada = shop.user("ada");
    let orders = until("the order service", || async { ada.get(shop.at.orders, "/orders").await.ok() }).await?;
    ensure!(orders[0]["paid_ms"].is_i64(), "the newest order is not paid: {}", orders[0]);
    Ok("bought in a flash sale; paid, kill -9, one red packet, and `mq explain` misses nothing".to_owned())
}

/// Runs `lines` in a new shell and returns their output.
async fn paste(lines: &str) -> Result<String> {
    let mut shell = Command::new("sh");
    shell.args(["-ec", lines]).current_dir("/").stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(TIMEOUT, shell.output()).await.context("the pasted lines did not end")??;
    let seen = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(seen) } else { bail!("{}: {seen}", output.status) }
}
