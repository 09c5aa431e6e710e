//! Mutation tests of the soak. Each mutant has to make the checker exit with 1. The mutants are built into a copy of
//! the sources, and `PROOF_MUTANT` switches one on.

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

const SERVICE: &str = "order-service/src/orders/service.rs";
const CLOSING: &str = "order-service/src/orders/closer.rs";
const WORKFLOW: &str = "order-service/src/orders/workflow.rs";
const TABLES: &str = "order-service/migrations/orders/0001_tables.sql";
const CHARGES: &str = "order-service/simulators/src/gateway/charges.rs";
const ACCEPTING: &str = "order-service/src/orders/purchases.rs";
const BUYING: &str = "seckill-demo/sale/src/purchases.rs";
const GATE: &str = "seckill-demo/sale/src/gate/mod.rs";
const SETTLING: &str = "seckill-demo/sale/src/serve.rs";

const MUTANTS: [Mutant; 7] = [
    Mutant {
        name: "CloseKeepsStock",
        edits: &[SourceEdit { file: CLOSING, code: "stock::release(&tx, order).await?;", change: "if !MUTANT { CODE }" }],
        found: "units as ordered, and its orders have",
    },
    // A message that comes again issues another coupon.
    Mutant {
        name: "EffectOutsideInbox",
        edits: &[
            SourceEdit {
                file: SERVICE,
                code: "let (reconciliation, callbacks) = (app.reconciliation.clone(), app.callbacks.clone());",
                change: "let (db, clock) = (app.db.clone(), app.clock.clone());
        let bare = EventConsumer::new(&name_servers, COUPONS_GROUP).on(events::ORDER_PAID, move |paid: OrderPaid| {
            let (db, clock) = (db.clone(), clock.clone());
            async move {
                let tx = shop_platform::database::begin(&db).await?;
                coupons::issue(&tx, &paid, clock.now_ms()).await?;
                tx.commit().await
            }
        });
        CODE",
            },
            SourceEdit {
                file: SERVICE,
                code: "async { Ok(coupons.run_until(shutdown.clone().cancelled_owned()).await?) },",
                change: "async {
                if MUTANT {
                    return bare.run_until(shutdown.clone()).await;
                }
                Ok(coupons.run_until(shutdown.clone().cancelled_owned()).await?)
            },",
            },
            // The table would reject the second coupon, too.
            SourceEdit {
                file: TABLES,
                code: "UNIQUE (earned_by)",
                change: "CHECK (1 = 1)",
            },
        ],
        found: "has earned coupons over",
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
            again.into_active_model().insert(&self.db).await?;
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
                code: "if let Some(settled) = settled(order.state) {",
                change: "if let Some(settled) = settled(order.state).filter(|it| !MUTANT || *it != CloseResult::Paid) {",
            },
            SourceEdit {
                file: WORKFLOW,
                code: ".filter(Column::State.is_in(from.iter().copied()))",
                change: ".filter(Column::State.is_in(if MUTANT && step == OrderTransition::Close { &[Created, Paid][..] } else { from }.iter().copied()))",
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
                code: "match gate.settle(&sale_id, &order_id, end).await? {",
                change: "let settled = gate.settle(&sale_id, &order_id, end).await?;
    if MUTANT && settled == SettleReservationResult::Applied && end == ReservationOutcome::Released {
        release(&sale_id).await.map_err(|error| GateError::Unexpected(error.to_string()))?;
    }
    match settled {",
            },
            SourceEdit {
                file: SETTLING,
                code: "/// Ends the reservation of an order at the gate.",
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
            SourceEdit { file: ACCEPTING, code: "purchase.quantity <= sale.per_user", change: "MUTANT || CODE" },
        ],
        found: "has 2 units of sale",
    },
];

fn mutated_files() -> BTreeMap<String, String> {
    mutation::mutated_files(MUTANTS.iter().flat_map(|mutant| mutant.edits.iter().map(|edit| (mutant.name, edit))))
}

#[test]
fn every_mutant_applies_to_the_sources() {
    drop(mutated_files());
}

mod proof {
    use std::path::Path;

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
        let mut table = Vec::new();
        for mutant in &MUTANTS {
            let (seed, violation) = first_violation(&directory.join("shop-lab"), mutant);
            table.push(format!("{:<19} seed {seed}: {violation}", mutant.name));
        }
        println!("{}\n{} of {} mutants caught by the soak", table.join("\n"), table.len(), MUTANTS.len());
    }
}
