//! The load generator of the load page: sends buyers to a running flash sale at a fixed rate.
//!
//! The load creates a sale of its own (`sale`). Its buyers get ready (`buyers`), and then each of them tries to buy one unit when
//! the clock says so, whether or not the service has responded to the others (`open_loop`). Afterwards the load waits until the order
//! service has made an order of each accepted purchase, and compares its counts with the responses (`report`).
//!
//! The demo's pages watch a load while it runs (`sampling`), and compare it with a sale that has no queue (`direct`).

pub mod buyers;
pub(crate) mod direct;
pub mod open_loop;
pub mod report;
pub mod sale;
pub(crate) mod sampling;
pub mod summary;

use anyhow::{Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::signature::Secret;

pub use self::buyers::PurchaseResponseKind;
use self::buyers::{Buyer, BuyerFactory};
use self::open_loop::CompletedCall;
use self::report::{LoadReport, ResponseStats};
use self::sale::LoadTestSaleClient;

/// Buyers are prepared in memory, and each takes about 500 bytes.
const MAX_BUYERS: usize = 2_000_000;
const PREPARE_CONCURRENCY: usize = 64;
/// Each address has a pool of connections.
pub const MAX_ADDRESSES: u16 = 10_000;

#[derive(Clone, Debug)]
pub struct LoadOptions {
    pub service_url: String,
    /// The service's key, which signs the buyers' sessions.
    pub session_key: Secret,
    pub admin_token: Secret,
    /// The id of one of the shop's products.
    pub product: String,
    pub units: u32,
    /// How many buyers come per second.
    pub rate: u32,
    pub buyers: usize,
    /// The number of loopback addresses that the buyers share.
    pub addresses: u16,
}

/// An open sale, and buyers who are ready for it.
struct PreparedLoad {
    sale: LoadTestSaleClient,
    buyers: Vec<Buyer>,
    rate: u32,
}

impl PreparedLoad {
    async fn prepare(options: LoadOptions) -> Result<Self> {
        let LoadOptions { service_url, session_key, admin_token, product, units, rate, buyers, addresses } = options;
        ensure!(buyers <= MAX_BUYERS, "{buyers} buyers are too many for one load: {MAX_BUYERS} is the limit");
        let sale = LoadTestSaleClient::open(&service_url, admin_token, &product, units).await?;
        let factory = BuyerFactory::new(&sale.url, addresses)?;
        let access = AccessControl::new(Clock::system(), session_key, None);
        let buyers = stream::iter((0..buyers).map(|number| factory.buyer(number, &access)));
        let buyers = buyers.buffered(PREPARE_CONCURRENCY).try_collect().await?;
        Ok(Self { sale, buyers, rate })
    }

    /// Reports each response when it arrives. Stops the sale at the end.
    async fn run(self, mut on_response: impl FnMut(&CompletedCall<PurchaseResponseKind>)) -> Result<LoadReport> {
        let Self { sale, buyers, rate } = self;
        let mut responses = ResponseStats::default();
        open_loop::at_rate(rate, buyers.into_iter().map(Buyer::buy), |call| {
            responses.add(&call);
            on_response(&call);
            Ok(())
        })
        .await?;
        let stock = sale.settled(responses.count(PurchaseResponseKind::Accepted)).await;
        if let Err(error) = sale.stop().await {
            tracing::warn!(sale.id, "{error:#}");
        }
        Ok(responses.report(stock?))
    }
}

/// Runs a load to its end. `on_response` gets each response when it arrives.
pub async fn run(
    options: LoadOptions,
    on_response: impl FnMut(&CompletedCall<PurchaseResponseKind>),
) -> Result<LoadReport> {
    PreparedLoad::prepare(options).await?.run(on_response).await
}
