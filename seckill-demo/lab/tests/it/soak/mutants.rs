//! Mutation tests of the soak, the replay and the fault switches. Each mutant has to make a check fail. The mutants are
//! built into a copy of the sources, and `PROOF_MUTANT` switches one on.

use std::collections::BTreeMap;
use std::fs;

use mq_testkit::mutation::{self, MUTANT_VARIABLE, SourceEdit};
use mq_testkit::process::{mq_binary, workspace, workspace_binary};

use super::soak;

struct Mutant {
    name: &'static str,
    edits: &'static [SourceEdit],
    /// A part of the sentence in which the checker names a row that is wrong.
    found: &'static str,
}

const SERVICE: &str = "order-service/platform/src/service.rs";
const CLOSING: &str = "order-service/src/orders/closer.rs";
const WORKFLOW: &str = "order-service/src/orders/workflow.rs";
const REFUNDS: &str = "order-service/src/orders/refunds.rs";
const ACCEPTING: &str = "order-service/src/orders/purchases.rs";
const BUYING: &str = "seckill-demo/sale/src/purchases.rs";
const GATE: &str = "seckill-demo/sale/src/gate/mod.rs";
const SETTLING: &str = "seckill-demo/sale/src/serve.rs";

const MUTANTS: [Mutant; 9] = [
    Mutant {
        name: "CloseKeepsStock",
        edits: &[SourceEdit { file: CLOSING, code: "stock::release(&tx, &others).await?;", change: "if !MUTANT { CODE }" }],
        found: "units as ordered, and its orders have",
    },
    // The inbox takes each delivery for a new message.
    Mutant {
        name: "InboxForgets",
        edits: &[SourceEdit {
            file: SERVICE,
            code: "DedupeKey::Business",
            change: "if MUTANT {
            DedupeKey::by(|_| Some(std::time::UNIX_EPOCH.elapsed().ok()?.as_nanos().to_string()))
        } else {
            CODE
        }",
        }],
        found: "has 2 red packets",
    },
    Mutant {
        name: "RefundRestocksShipped",
        edits: &[SourceEdit { file: REFUNDS, code: "row.shipped_ms.is_none()", change: "MUTANT || CODE" }],
        found: "are shipped, and only",
    },
    Mutant {
        name: "CloseSkipsGateway",
        edits: &[
            SourceEdit { file: CLOSING, code: "cancel_payments(context, &orders).await {", change: "(if MUTANT { Ok(()) } else { cancel_payments(context, &orders).await }) {" },
            SourceEdit { file: CLOSING, code: "order.row.id != open.order_id", change: "MUTANT || CODE" },
        ],
        found: "ms, and closed as unpaid",
    },
    Mutant {
        name: "PendingRefundCountsAsDone",
        edits: &[SourceEdit {
            file: "order-service/platform/src/gateway/stripe.rs",
            code: "totals.pending_minor += refund.amount;",
            change: "if MUTANT { totals.succeeded_minor += refund.amount; totals.version += 10; } else { CODE }",
        }],
        found: "is Refunded, and not Paid",
    },
    Mutant {
        name: "CloseIgnoresPayment",
        edits: &[
            SourceEdit {
                file: CLOSING,
                code: "|order| order.row.state == OrderState::Created",
                change: "CODE || (MUTANT && order.row.state == OrderState::Shipped)",
            },
            SourceEdit {
                file: CLOSING,
                code: "&& row.state == OrderState::Created",
                change: "&& (row.state == OrderState::Created || (MUTANT && row.state == OrderState::Shipped))",
            },
            SourceEdit {
                file: WORKFLOW,
                code: ".filter(Column::State.is_in(from.iter().copied()))",
                change: ".filter(Column::State.is_in(if MUTANT && step == OrderTransition::Close { &[Created, Shipped][..] } else { from }.iter().copied()))",
            },
        ],
        found: "is Closed and has the points",
    },
    // The service counts the units itself. Another buyer comes between its reading and its writing.
    Mutant {
        name: "DeductOutsideScript",
        edits: &[
            SourceEdit {
                file: BUYING,
                code: "match self.gate.reserve(&purchase).await {",
                change: "match (if MUTANT {
            deduct(&self.gate, &purchase).await
        } else {
            self.gate.reserve(&purchase).await
        }) {",
            },
            SourceEdit {
                file: BUYING,
                code: "/// Answers a checkback from the gate's state.",
                change:
                    "async fn deduct(gate: &RedisStockGate, purchase: &Purchase) -> Result<Result<(), GateRejection>, GateError> {
    let failed = |error: redis::RedisError| GateError::Unexpected(error.to_string());
    let client = redis::Client::open(std::env::var(\"REDIS_URL\").unwrap_or_default()).map_err(failed)?;
    let mut redis = client.get_multiplexed_async_connection().await.map_err(failed)?;
    let key = format!(\"seckill:{{{}}}:gate\", purchase.sale_id);
    let left: i64 = redis::cmd(\"HGET\").arg(&key).arg(\"left\").query_async(&mut redis).await.map_err(failed)?;
    let reserved = gate.reserve(purchase).await?;
    tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    if reserved.is_ok() {
        let left = left - purchase.quantity;
        redis::cmd(\"HSET\").arg(&key).arg(\"left\").arg(left).exec_async(&mut redis).await.map_err(failed)?;
    }
    Ok(reserved)
}

CODE",
            },
        ],
        found: "the gate of sale",
    },
    // The news of a closed order frees its unit, and then frees it again.
    Mutant {
        name: "ReleaseTwice",
        edits: &[
            SourceEdit {
                file: SETTLING,
                code: "match gate.settle(&sale_id, &purchase_id, outcome).await? {",
                change: "let settled = gate.settle(&sale_id, &purchase_id, outcome).await?;
    if MUTANT && settled == SettleReservationResult::Applied && outcome == events::ReservationOutcome::Released {
        release(&sale_id).await.map_err(|error| GateError::Unexpected(error.to_string()))?;
    }
    match settled {",
            },
            SourceEdit {
                file: SETTLING,
                code: "/// Ends a reservation at the gate.",
                change: "async fn release(sale_id: &str) -> redis::RedisResult<()> {
    let client = redis::Client::open(std::env::var(\"REDIS_URL\").unwrap_or_default())?;
    let mut redis = client.get_multiplexed_async_connection().await?;
    let key = format!(\"seckill:{{{sale_id}}}:gate\");
    redis::cmd(\"HINCRBY\").arg(key).arg(\"left\").arg(1).exec_async(&mut redis).await
}

CODE",
            },
        ],
        found: "the gate of sale",
    },
    // A buyer says that he buys one unit, and orders more.
    Mutant {
        name: "ClientCounts",
        edits: &[
            SourceEdit {
                file: GATE,
                code: ".arg(user_id).arg(quantity);",
                change: ".arg(user_id).arg(if MUTANT { 1 } else { quantity });",
            },
            SourceEdit {
                file: GATE,
                code: ".arg(purchase.quantity)",
                change: ".arg(if MUTANT { 1 } else { purchase.quantity })",
            },
            SourceEdit { file: ACCEPTING, code: "!(1..=sale.per_user).contains(&quantity)", change: "!MUTANT && CODE" },
        ],
        found: "has 2 units of sale",
    },
];

/// The mutants that only a replay or a switch has to catch.
const DEMO_MUTANTS: [(&str, SourceEdit); 6] = [
    (
        "CheckbackLies",
        SourceEdit {
            file: "txn/txn-sdk/src/half/checkback.rs",
            code: "reach(\"check-decided\");",
            change: "if MUTANT && verdict != Verdict::Unknown {
        return (if verdict == Verdict::Commit { Verdict::Rollback } else { Verdict::Commit }).into();
    }
    CODE",
        },
    ),
    (
        "NoCommitOrder",
        SourceEdit {
            file: "order-service/platform/src/events.rs",
            code: ".in_commit_order(order_id.to_owned())",
            change: ".in_commit_order(if MUTANT { [order_id, tag].concat() } else { order_id.to_owned() })",
        },
    ),
    (
        "RebuildForgetsOrders",
        SourceEdit {
            file: "seckill-demo/sale/src/gate/builder.rs",
            code: ".arg(sale.left_units)",
            change: ".arg(if MUTANT { sale.initial_units } else { sale.left_units })",
        },
    ),
    (
        "WebhookRetryCharges",
        SourceEdit {
            file: "order-service/simulators/src/gateway/webhooks.rs",
            code: "let update = Entity::update_many()
                .col_expr(Column::FailedAttempts",
            change: "if MUTANT && let Ok(charge) = super::ledger::find(db, &event.intent_id).await {
                let again = super::tables::intent::Model { id: event.id.clone(), ..charge };
                shop_platform::database::insert_all::<super::tables::intent::ActiveModel>(db, vec![again]).await?;
            }
            CODE",
        },
    ),
    (
        "BuyerWaitsForOrder",
        SourceEdit {
            file: BUYING,
            code: "pending.commit().await;",
            change: "CODE
                while MUTANT {
                    let progress = Box::pin(self.progress(&purchase.sale_id, &purchase.user_id, &purchase.purchase_id)).await;
                    let queue = self.queue();
                    let lag = Box::pin(queue.lag(shop_platform::sales::PURCHASES_GROUP, events::SALE_PURCHASE)).await;
                    if matches!((progress, lag), (Ok(PurchaseProgress::Ordered(_)), Ok(0))) {
                        break;
                    }
                    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
                }",
        },
    ),
    // This one does harm without a fault, because a pause or a killed broker does not always cause a redelivery.
    (
        "PointsDoubled",
        SourceEdit {
            file: "order-service/src/points/ledger.rs",
            code: "money::major_units(paid.amount_minor, &paid.currency)",
            change: "CODE * (if MUTANT { 2 } else { 1 })",
        },
    ),
];

/// A mutant, the arguments of `seckill-demo`, and the failures that this command has to print.
const DEMO_CHECKS: [(&str, &str, &[&str]); 11] = [
    ("InboxForgets", "replay paid-no-red-packet --points acknowledgement", &["NO Checkback doubled"]),
    ("CheckbackLies", "replay paid-no-red-packet --points never,send", &["NO Checkback lost", "NO Checkback invented"]),
    ("NoCommitOrder", "replay refunded-before-paid", &["NO the events", "NO the points", "NO one red packet"]),
    ("InboxForgets", "fault deliver-twice", &["did not happen exactly once"]),
    ("CheckbackLies", "fault kill-order-service", &["for all effects of the payments"]),
    ("RebuildForgetsOrders", "fault flush-redis", &["more was sold than there was"]),
    ("WebhookRetryCharges", "fault drop-webhook", &["did not happen exactly once"]),
    ("BuyerWaitsForOrder", "fault slow-database", &["when all purchases had an order already"]),
    ("PointsDoubled", "fault pause-consumer", &["did not happen exactly once"]),
    ("PointsDoubled", "fault restart-broker", &["did not happen exactly once"]),
    ("PointsDoubled", "fault kill-master", &["did not happen exactly once"]),
];

fn mutated_files() -> BTreeMap<String, String> {
    let edits = MUTANTS.iter().flat_map(|mutant| mutant.edits.iter().map(|edit| (mutant.name, edit)));
    mutation::mutated_files(edits.chain(DEMO_MUTANTS.iter().map(|(name, edit)| (*name, edit))))
}

#[test]
fn every_mutant_applies_to_the_sources() {
    drop(mutated_files());
}

mod proof {
    use std::path::Path;
    use std::process::{Command, Output};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::thread;

    use anyhow::{Context, Result, bail, ensure};
    use seckill_demo::stack::process::{LogSink, ProcessSpec};
    use seckill_demo::stack::shop::until;

    use super::*;

    /// Some mutants only do harm if a kill hits between two steps, which not every half minute has.
    const SEEDS: u32 = 6;
    /// The cases mostly wait. Each shop claims its own ports and has its own directory.
    const PARALLEL_CASES: usize = 3;

    /// Soaks until the checker names the harm of this mutant. Returns the seed and the checker's line.
    fn first_violation(program: &Path, mutant: &Mutant) -> Result<String> {
        let mut texts = String::new();
        // A failed soak keeps its tables and its log. They are needed only if the mutant is not caught.
        let mut directory = tempfile::Builder::new().prefix("soak-").disable_cleanup(true).tempdir()?;
        for seed in 1..=SEEDS {
            let data = format!("{}/{seed}", directory.path().display());
            fs::create_dir(&data)?;
            let arguments = ["--minutes", "0.5", "--seed", &seed.to_string(), "--settle-minutes", "1", "--data", &data];
            let (output, text) = soak(program, &arguments, &[(MUTANT_VARIABLE, mutant.name)]);
            if let Some(violation) = text.lines().find(|line| line.contains(mutant.found)) {
                ensure!(output.status.code() == Some(1), "the soak has ended with {}:\n{text}", output.status);
                directory.disable_cleanup(false);
                return Ok(format!("seed {seed}: {}", violation.trim()));
            }
            texts += &text;
        }
        bail!("no soak prints {:?}:\n{texts}", mutant.found)
    }

    /// Runs a replay, or uses a switch of a new shop.
    #[tokio::main]
    async fn run_demo(program: &Path, mutant: &str, arguments: &str) -> Result<Output> {
        let mut command = Command::new(program);
        command.args(arguments.split(' ')).env(MUTANT_VARIABLE, mutant);
        if arguments.starts_with("replay") {
            return Ok(command.output()?);
        }
        let log = tempfile::NamedTempFile::new()?;
        let nodes = if arguments == "fault kill-master" { "3" } else { "1" };
        let up = ProcessSpec::new("up", program).args(["up", "--nodes", nodes]).env(MUTANT_VARIABLE, mutant);
        let shop = up.start(LogSink::file(log.path()))?;
        let address = || async {
            let text = fs::read_to_string(log.path()).ok()?;
            Some(text.split_once("The shop is open: http://")?.1.split_once('\n')?.0.to_owned())
        };
        let address = until("the shop", address).await;
        let address = address.with_context(|| fs::read_to_string(log.path()).unwrap_or_default())?;
        let output = command.arg("--at").arg(address).output()?;
        shop.stop().await?;
        Ok(output)
    }

    fn check_demo(program: &Path, mutant: &str, arguments: &str, failures: &[&str]) -> Result<String> {
        let output = run_demo(program, mutant, arguments).with_context(|| format!("`{arguments}` did not run"))?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        let is_caught = output.status.code() == Some(1) && failures.iter().all(|failure| text.contains(failure));
        ensure!(is_caught, "`{arguments}` does not fail with {failures:?}:\n{text}");
        Ok(arguments.to_owned())
    }

    /// Runs the rows of `DEMO_CHECKS` and then of `MUTANTS` that no other thread has taken. Returns the uncaught ones.
    fn run_cases(directory: &Path, next: &AtomicUsize) -> Vec<String> {
        let mut uncaught = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let (name, result) = if let Some(&(name, arguments, failures)) = DEMO_CHECKS.get(index) {
                (name, check_demo(&directory.join("seckill-demo"), name, arguments, failures))
            } else if let Some(mutant) = MUTANTS.get(index - DEMO_CHECKS.len()) {
                (mutant.name, first_violation(&directory.join("shop-lab"), mutant))
            } else {
                return uncaught;
            };
            println!("{name:<21} {}", result.as_deref().unwrap_or("NOT CAUGHT"));
            if let Err(error) = result {
                uncaught.push(format!("{name}: {error:#}"));
            }
        }
    }

    #[test]
    #[ignore = "slow: it compiles a copy of the sources"]
    fn the_checker_exits_with_1_for_every_mutant() {
        // With an example, cargo gives the libraries of others the features that they have in tests, and takes them
        // from there.
        let command = ["build", "--example", "outbox"];
        let services = [["--bin", "order-service"], ["--bin", "flash-sale"], ["--bin", "seckill-demo"]];
        let mut programs = mutation::build("proof-soak", mutated_files(), &command, &services);
        programs.extend([mq_binary().unwrap().to_owned(), workspace_binary("shop-lab").unwrap()]);
        // The soak starts the programs that lie beside `shop-lab`.
        let directory = workspace().join("target/proof-soak/programs");
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir_all(&directory).unwrap();
        for program in &programs {
            fs::copy(program, directory.join(program.file_name().unwrap())).unwrap();
        }
        let next = AtomicUsize::new(0);
        let uncaught = thread::scope(|scope| {
            let workers = [(); PARALLEL_CASES].map(|()| scope.spawn(|| run_cases(&directory, &next)));
            workers.map(|worker| worker.join().unwrap()).concat()
        });
        assert!(uncaught.is_empty(), "{} cases are not caught:\n{}", uncaught.len(), uncaught.join("\n\n"));
    }
}
