//! Scenarios of the official gRPC client for Rust: `scenarios HOST:PORT [SCENARIO...]`.
//! `../README.md` has their claims, and the lines that this program exchanges with its driver.

mod consuming;
mod fixture;
mod sending;
mod transactions;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Instant;

use tokio::runtime::Runtime;

use crate::fixture::{Fixture, Outcome};

/// A scenario fails by an error or by a panic.
type Scenario = fn(Fixture) -> Pin<Box<dyn Future<Output = Outcome>>>;

const SCENARIOS: &[(&str, Scenario)] = &[
    ("send-normal", |on| Box::pin(sending::normal(on))),
    ("send-wrong-type", |on| Box::pin(sending::wrong_type(on))),
    ("send-fifo", |on| Box::pin(sending::fifo(on))),
    ("send-delay", |on| Box::pin(sending::delay(on))),
    ("send-large", |on| Box::pin(sending::large(on))),
    ("consume-filter", |on| Box::pin(consuming::filters(on))),
    ("consume-simple", |on| Box::pin(consuming::simple(on))),
    ("consume-compressed", |on| Box::pin(consuming::compressed(on))),
    ("consume-retry", |on| Box::pin(consuming::retry(on))),
    ("transaction-verdicts", |on| Box::pin(transactions::verdicts(on))),
    ("transaction-check", |on| Box::pin(transactions::check(on))),
    ("transaction-restart", |on| Box::pin(transactions::restart(on))),
    ("restart-under-load", |on| Box::pin(consuming::restart_under_load(on))),
];

const ABSENT: &[(&str, &str)] = &[
    ("send-recall", "there is no call for it"),
    ("send-priority", "a message has no priority"),
    ("consume-push", "there is no push consumer"),
    ("consume-retry-fifo", "there is no push consumer"),
    ("lite-subscribe", "there are no lite topics"),
    ("lite-exclusive", "there are no lite topics"),
];

fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (address, chosen) = arguments.split_first().ok_or("usage: scenarios HOST:PORT [SCENARIO...]")?;
    let is_chosen = |name: &str| chosen.is_empty() || chosen.iter().any(|other| other == name);
    for (name, reason) in ABSENT.iter().filter(|(name, _)| is_chosen(name)) {
        println!("ABSENT {name}: {reason}");
    }
    thread::spawn(fixture::read_responses);
    let runtime = &Runtime::new()?;
    let failures = &AtomicU32::new(0);
    thread::scope(|scope| {
        for &(name, scenario) in SCENARIOS.iter().filter(|(name, _)| is_chosen(name)) {
            scope.spawn(move || {
                let started = Instant::now();
                match attempt(runtime, Fixture { name, address: address.clone() }, scenario) {
                    Ok(()) => println!("PASS {name} ({} ms)", started.elapsed().as_millis()),
                    Err(error) => {
                        println!("FAIL {name}: {}", error.to_string().replace('\n', " "));
                        failures.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    match failures.load(Ordering::Relaxed) {
        0 => Ok(()),
        count => Err(format!("{count} scenarios failed").into()),
    }
}

fn attempt(runtime: &Runtime, on: Fixture, scenario: Scenario) -> Outcome {
    let outcome = catch_unwind(AssertUnwindSafe(|| runtime.block_on(scenario(on))));
    outcome.map_err(|_| "it panicked; standard error has the reason")?
}
