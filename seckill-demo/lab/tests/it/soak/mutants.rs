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
const CHARGES: &str = "order-service/simulators/src/gateway/charges.rs";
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
        edits: &[SourceEdit {
            file: CLOSING,
            code: "started.contains_key(&order.row.id)",
            change: "!MUTANT && CODE",
        }],
        found: "ms, and closed as unpaid",
    },
    // The shop retries a refund until it has a response. The gateway pays for each request.
    Mutant {
        name: "RefundSentTwice",
        edits: &[SourceEdit {
            file: CHARGES,
            code: "self.for_payment(pay_id).await
    }

    pub async fn totals(",
            change: "let charge = self.for_payment(pay_id).await?;
        if MUTANT && charge.refunded_ms != Some(now_ms) {
            let [id, pay_id] = [(); 2].map(|()| Uuid::now_v7().to_string());
            let again = Model { id, pay_id, acknowledged_ms: Some(now_ms), ..charge };
            database::insert_all::<ActiveModel>(&self.db, vec![again]).await?;
        }
        CODE",
        }],
        found: "has 0 rows and 1 charges",
    },
    Mutant {
        name: "CloseIgnoresPayment",
        edits: &[
            SourceEdit {
                file: CLOSING,
                code: "order.row.state == OrderState::Created",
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
const DEMO_MUTANTS: [(&str, SourceEdit); 3] = [
    (
        "CheckbackLies",
        SourceEdit {
            file: "txn/txn-sdk/src/producer/builder.rs",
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
];

/// A mutant, the arguments of `seckill-demo`, and the failures that this command has to print.
const DEMO_CHECKS: [(&str, &str, &[&str]); 6] = [
    ("InboxForgets", "replay paid-no-red-packet --points acknowledgement", &["NO Checkback doubled"]),
    ("CheckbackLies", "replay paid-no-red-packet --points never,send", &["NO Checkback lost", "NO Checkback invented"]),
    ("NoCommitOrder", "replay refunded-before-paid", &["NO the events", "NO the points", "NO one red packet"]),
    ("InboxForgets", "fault deliver-twice", &["did not happen exactly once"]),
    ("CheckbackLies", "fault kill-order-service", &["for all effects of the payments"]),
    ("RebuildForgetsOrders", "fault flush-redis", &["more was sold than there was"]),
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

    use seckill_demo::stack::process::{LogSink, ProcessSpec};
    use seckill_demo::stack::shop::until;

    use super::*;

    /// Some mutants only do harm if a kill hits between two steps, which not every half minute has.
    const SEEDS: u32 = 6;

    /// Soaks until the checker names the harm of this mutant. Returns the seed and the checker's line.
    fn first_violation(program: &Path, mutant: &Mutant) -> (u32, String) {
        let mut texts = String::new();
        for seed in 1..=SEEDS {
            let arguments = ["--minutes", "0.5", "--seed", &seed.to_string(), "--settle-minutes", "1"];
            let (output, text) = soak(program, &arguments, &[(MUTANT_VARIABLE, mutant.name)]);
            if let Some(violation) = text.lines().find(|line| line.contains(mutant.found)) {
                assert_eq!(output.status.code(), Some(1), "{text}");
                return (seed, violation.trim().to_owned());
            }
            texts += &text;
        }
        panic!("{} is not found:\n{texts}", mutant.name);
    }

    /// Runs a replay, or uses a switch of a new shop.
    #[tokio::main]
    async fn run_demo(program: &Path, mutant: &str, arguments: &str) -> Output {
        let mut command = Command::new(program);
        command.args(arguments.split(' ')).env(MUTANT_VARIABLE, mutant);
        if arguments.starts_with("replay") {
            return command.output().unwrap();
        }
        let log = tempfile::NamedTempFile::new().unwrap();
        let up = ProcessSpec::new("up", program).args(["up"]).env(MUTANT_VARIABLE, mutant);
        let shop = up.start(LogSink::file(log.path())).unwrap();
        let address = || async {
            let text = fs::read_to_string(log.path()).ok()?;
            Some(text.split_once("The shop is open: http://")?.1.split_once('\n')?.0.to_owned())
        };
        let output = command.arg("--at").arg(until("the shop", address).await.unwrap()).output().unwrap();
        shop.stop().await.unwrap();
        output
    }

    #[test]
    #[ignore = "`make test-mutants`: it compiles a copy of the sources"]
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
        for (mutant, arguments, failures) in DEMO_CHECKS {
            let output = run_demo(&directory.join("seckill-demo"), mutant, arguments);
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            let is_caught = output.status.code() == Some(1) && failures.iter().all(|failure| text.contains(failure));
            assert!(is_caught, "`{arguments}` does not catch {mutant}:\n{text}");
            println!("{mutant:<21} {arguments}");
        }
        let mut table = Vec::new();
        for mutant in &MUTANTS {
            let (seed, violation) = first_violation(&directory.join("shop-lab"), mutant);
            table.push(format!("{:<21} seed {seed}: {violation}", mutant.name));
        }
        println!("{}\n{} of {} mutants caught by the soak", table.join("\n"), table.len(), MUTANTS.len());
    }
}
