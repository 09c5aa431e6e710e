//! The flash sale's process: its HTTP interface, its checkbacks, the reconciler of the gates, and the consumer that ends
//! reservations once their orders are paid or closed.

use std::time::Duration;

use futures_util::future::try_join_all;
use mq_process::BoxFuture;
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::events::{self, ReservationEnd};
use shop_platform::http::{api_router, serve};
use shop_platform::metrics::{self, Registry};
use shop_platform::signature::Secret;
use thiserror::Error;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use txn_sdk::Consumer;

use crate::admission::AdmissionOptions;
use crate::admission::limits::RequestRateLimiters;
use crate::admission::proofs::ProofOfWorkVerifier;
use crate::admission::tickets::TicketIssuer;
use crate::connection::RedisConnection;
use crate::gate::{GateError, RedisStockGate, SettleReservationResult};
use crate::http::{self, AppState, AppStateHandle};
use crate::order_client::OrderClient;
use crate::overview::OverviewCache;
use crate::progress_stream::StreamLimiter;
use crate::purchases::PurchaseProcessor;
use crate::queue_position::QueueTracker;
use crate::sales::SaleOperations;

const SETTLING_GROUP: &str = "seckill-gate";
/// The retries of an event while a gate is being built. After the last one, the broker redelivers the event.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const MAX_ATTEMPTS: u32 = 100;

#[derive(Clone, Debug)]
pub struct SaleOptions {
    pub redis_url: String,
    pub name_servers: String,
    pub order_service_url: String,
    /// The key that signs the sessions of users.
    pub session_key: Secret,
    /// The token for managing sales, here and at order-service.
    pub admin_token: Secret,
    pub admission: AdmissionOptions,
    pub clock: Clock,
}

pub struct FlashSaleService {
    app: AppStateHandle,
    gate: RedisStockGate,
    name_servers: String,
}

#[derive(Debug, Error)]
enum SettleReservationError {
    #[error("the gate of sale {0} is still being built; the message waits until then")]
    Building(String),
    #[error(transparent)]
    Gate(#[from] GateError),
}

impl FlashSaleService {
    pub async fn open(options: SaleOptions) -> anyhow::Result<FlashSaleService> {
        let redis = RedisConnection::new(&options.redis_url)?;
        let gate = RedisStockGate::new(redis.clone());
        let order_client = OrderClient::new(options.order_service_url.parse()?, options.admin_token.clone());
        let overviews = OverviewCache::new(gate.clone(), order_client.clone(), options.clock.clone());
        let purchases =
            PurchaseProcessor::open(&options.name_servers, gate.clone(), order_client.clone(), overviews.clone())
                .await?;
        let admission = options.admission;
        let (key, clock) = (options.session_key, options.clock);
        let shared = AppState {
            sales: SaleOperations::new(gate.clone(), order_client, purchases.queue(), clock.clone(), overviews.clone()),
            overviews,
            queue_tracker: QueueTracker::new(purchases.queue()),
            stream_limiter: StreamLimiter::default(),
            purchases,
            gate: gate.clone(),
            proofs: ProofOfWorkVerifier::new(admission.proof_difficulty, &key, clock.clone(), redis),
            tickets: TicketIssuer::new(key.clone(), clock.clone()),
            cache_ttl: admission.cache_ttl,
            limits: RequestRateLimiters::new(admission.per_user, admission.per_address),
            proxies: admission.proxies.into(),
            access: AccessControl::new(clock, key, Some(options.admin_token)),
        };
        Ok(FlashSaleService { app: AppStateHandle(shared.into()), gate, name_servers: options.name_servers })
    }

    pub fn run(
        self,
        listener: mq_net::Listener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async move {
            let FlashSaleService { app, gate, name_servers } = self;
            let purchases = app.purchases.clone();
            let reconciler = app.sales.reconciler();
            let settled_gate = gate.clone();
            let probed_gate = gate.clone();
            let settling = Consumer::builder(&name_servers)
                .group(SETTLING_GROUP)
                .at_least_once()
                .postpone_if(move || {
                    let gate = probed_gate.clone();
                    async move { gate.probe().await.is_err() }
                })
                .on_batch(events::RESERVATION_ENDED, async move |batch| {
                    let scripts = events::bodies(batch).into_iter().map(|end| settle(settled_gate.clone(), end));
                    try_join_all(scripts).await?;
                    Ok(())
                });
            let registry = Registry::new();
            settling.register_metrics(&registry)?;
            purchases.txn.register_metrics(&registry)?;
            let router = metrics::instrument(api_router(http::ABOUT, http::routes(), app), registry)?;
            let result = tokio::try_join!(
                async {
                    serve(listener, router, shutdown.clone()).await;
                    Ok(())
                },
                async {
                    shutdown.run_until_cancelled(report_misconfiguration(&gate)).await;
                    Box::pin(reconciler.run(shutdown.clone())).await;
                    Ok(())
                },
                async { anyhow::Ok(settling.run_until(shutdown.cancelled()).await?) },
            );
            purchases.shutdown().await;
            result.map(drop)
        })
    }
}

/// Logs a wrong password or a missing right at the start, and not only once there is a sale.
async fn report_misconfiguration(gate: &RedisStockGate) {
    if let Err(error) = gate.probe().await
        && error.is_misconfiguration()
    {
        tracing::error!(%error, "the service is not ready");
    }
}

/// Ends a reservation at the gate. The script does so once, so this may safely run twice.
async fn settle(gate: RedisStockGate, end: ReservationEnd) -> Result<(), SettleReservationError> {
    let ReservationEnd { sale_id, purchase_id, outcome } = end;
    for _ in 0..MAX_ATTEMPTS {
        match gate.settle(&sale_id, &purchase_id, outcome).await? {
            SettleReservationResult::Applied
            | SettleReservationResult::AlreadyApplied
            | SettleReservationResult::Unknown => return Ok(()),
            SettleReservationResult::Building => sleep(RETRY_INTERVAL).await,
        }
    }
    Err(SettleReservationError::Building(sale_id))
}
