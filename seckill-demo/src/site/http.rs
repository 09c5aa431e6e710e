//! The HTTP interface of the demo's supervisor, for the pages and for `seckill-demo fault`. Whatever changes something needs the
//! operator's header, which a page of another site cannot send.

use std::future::ready;
use std::num::NonZeroU32;
use std::sync::Arc;

use aide::axum::ApiRouter;
use aide::axum::routing::{get, post};
use axum::extract::{FromRef, State};
use axum::http::StatusCode;
use axum::response::NoContent;
use axum::{Extension, Json};
use clap::ValueEnum;
use mq_admin::explain::Remedy;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::access::AccessControl;
use shop_platform::gateway;
use shop_platform::http::{
    AcceptedResponse, AdminUser, ApiInfo, EventStream, JsonBody, Path, Problem, Reply, ShutdownSignal, alive,
};
use shop_platform::sales::PURCHASES_GROUP;
use txn_sdk::failpoints;

use super::comparison::{LoadComparison, LoadRequest};
use super::consumers::{Backlog, DeadLetter};
use super::job::{JobRunningError, JobStatus};
use super::{DemoPageSettings, DemoSite, pages};
use crate::faults::{Fault, FaultError, FaultNote, FaultOutcome, FaultSwitchStatus, IncidentKind};
use crate::replay::{self, CrashReplayOptions, ReplayProgress};
use crate::stack::control::ProcessStatus;

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Demo",
    description: "Breaks, loads, watches and repairs the running demo. A path that ends in /events sends the response of the path \
                  before it twice a second, for a minute.",
};

/// One order before the crash, the one that crashes, and one after it.
const REPLAYED_ORDERS: usize = 3;

type StreamResponse<T> = Result<EventStream<T>, Problem>;
type JobResponse<T> = Result<AcceptedResponse<JobStatus<T>>, Problem>;

impl FromRef<DemoSite> for Arc<AccessControl> {
    fn from_ref(site: &DemoSite) -> Arc<AccessControl> {
        site.access.clone()
    }
}

pub fn routes() -> ApiRouter<DemoSite> {
    ApiRouter::new()
        .api_route("/faults", get(switches))
        .api_route("/faults/{name}", post(switch_on))
        .api_route("/demo", get(setup))
        .api_route("/demo/currencies/{code}", get(charge_rules))
        .api_route("/demo/parts", get(parts))
        .api_route("/demo/parts/events", get(part_events))
        .api_route("/demo/parts/{name}/restart", post(restart))
        .api_route("/demo/orders/{id}/faults", get(order_faults))
        .api_route("/demo/crash-point", post(arm_crash))
        .api_route("/demo/incidents", post(cause))
        .api_route("/demo/remedies", post(apply))
        .api_route("/demo/dead-letters", get(dead_letters))
        .api_route("/demo/backlogs", get(backlogs))
        .api_route("/demo/backlogs/events", get(backlog_events))
        .api_route("/demo/order-rate", get(order_rate).put(set_order_rate))
        .api_route("/demo/load", get(load).post(start_load))
        .api_route("/demo/load/events", get(load_events))
        .api_route("/demo/replay", get(replayed).post(start_replay))
        .api_route("/demo/replay/events", get(replay_events))
        .route("/", axum::routing::get(pages::index))
        .route("/assets/{name}", axum::routing::get(pages::asset))
        .route("/readyz", axum::routing::get(alive))
}

async fn switches(State(site): State<DemoSite>) -> Json<Vec<FaultSwitchStatus>> {
    Json(site.faults.statuses())
}

/// Responds once the outcome is decided, which may take a minute.
async fn switch_on(State(site): State<DemoSite>, _: AdminUser, Path(name): Path<String>) -> Reply<FaultOutcome> {
    let fault = Fault::from_str(&name, false).map_err(|_| {
        let detail = format!("there is no fault {name}: GET /faults lists them");
        Problem::new(StatusCode::NOT_FOUND, "unknown_fault", detail)
    })?;
    Ok(Json(site.faults.inject(fault).await?))
}

async fn order_faults(State(site): State<DemoSite>, Path(id): Path<String>) -> Reply<Vec<FaultNote>> {
    Ok(Json(site.faults.notes(&id).await.map_err(failed)?))
}

async fn setup(State(site): State<DemoSite>) -> Json<DemoPageSettings> {
    Json(site.setup)
}

/// What a coupon leaves to pay in a currency, unless it covers everything.
#[derive(Serialize, JsonSchema)]
struct ChargeRules {
    /// At least this much.
    minimum_minor: i64,
    /// A multiple of this.
    step_minor: i64,
}

async fn charge_rules(Path(code): Path<String>) -> Json<ChargeRules> {
    Json(ChargeRules {
        minimum_minor: gateway::convertible_charge_minor(&code),
        step_minor: gateway::charge_step_minor(&code),
    })
}

async fn parts(State(site): State<DemoSite>) -> Json<Vec<ProcessStatus>> {
    Json(site.control.parts())
}

async fn part_events(
    State(site): State<DemoSite>,
    Extension(stopping): Extension<ShutdownSignal>,
) -> StreamResponse<Vec<ProcessStatus>> {
    EventStream::snapshots(stopping, move || ready(Ok(site.control.parts()))).await
}

/// Kills the part with SIGKILL if it runs, and starts it.
async fn restart(State(site): State<DemoSite>, _: AdminUser, Path(name): Path<String>) -> Result<NoContent, Problem> {
    let part = site.control.parts().into_iter().find(|part| part.name == name).ok_or_else(|| {
        let detail = format!("there is no part {name}: GET /demo/parts lists them");
        Problem::new(StatusCode::NOT_FOUND, "unknown_part", detail)
    })?;
    let _lock = site.faults.try_lock()?;
    site.control.restart(part.name).await.map_err(failed)?;
    Ok(NoContent)
}

async fn arm_crash(State(site): State<DemoSite>, _: AdminUser) -> Result<NoContent, Problem> {
    site.faults.arm_crash().await?.map_err(failed)?;
    Ok(NoContent)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewIncident {
    incident: IncidentKind,
}

/// A paid order with a missing step.
#[derive(Serialize, JsonSchema)]
struct AffectedOrder {
    order_id: String,
}

async fn cause(
    State(site): State<DemoSite>,
    _: AdminUser,
    JsonBody(new): JsonBody<NewIncident>,
) -> Reply<AffectedOrder> {
    Ok(Json(AffectedOrder { order_id: site.faults.cause(new.incident).await?.map_err(failed)? }))
}

async fn apply(
    State(site): State<DemoSite>,
    _: AdminUser,
    JsonBody(remedy): JsonBody<Remedy>,
) -> Result<NoContent, Problem> {
    let remedy_failed = |error| Problem::new(StatusCode::CONFLICT, "remedy_failed", format!("{error:#}"));
    site.consumers.apply(remedy).await.map_err(remedy_failed)?;
    Ok(NoContent)
}

async fn dead_letters(State(site): State<DemoSite>) -> Reply<Vec<DeadLetter>> {
    Ok(Json(site.consumers.dead_letters().await.map_err(failed)?))
}

async fn backlogs(State(site): State<DemoSite>) -> Reply<Vec<Backlog>> {
    Ok(Json(site.consumers.backlogs().await.map_err(failed)?))
}

async fn backlog_events(
    State(site): State<DemoSite>,
    Extension(stopping): Extension<ShutdownSignal>,
) -> StreamResponse<Vec<Backlog>> {
    let snapshot = move || {
        let consumers = site.consumers.clone();
        async move { consumers.backlogs().await.map_err(failed) }
    };
    EventStream::snapshots(stopping, snapshot).await
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct OrderRate {
    /// How many purchases a second the broker delivers to the order service. `null` means unlimited.
    per_second: Option<NonZeroU32>,
}

async fn order_rate(State(site): State<DemoSite>) -> Reply<OrderRate> {
    let status = site.consumers.admin.group_rate(PURCHASES_GROUP).await.map_err(|error| failed(error.into()))?;
    Ok(Json(OrderRate { per_second: status.rate.and_then(NonZeroU32::new) }))
}

async fn set_order_rate(
    State(site): State<DemoSite>,
    _: AdminUser,
    JsonBody(rate): JsonBody<OrderRate>,
) -> Result<NoContent, Problem> {
    let admin = &site.consumers.admin;
    let changed = match rate.per_second {
        Some(per_second) => admin.set_group_rate(PURCHASES_GROUP, per_second.get().into()).await,
        None => admin.clear_group_rate(PURCHASES_GROUP).await,
    };
    changed.map_err(|error| failed(error.into()))?;
    Ok(NoContent)
}

async fn load(State(site): State<DemoSite>) -> Json<JobStatus<LoadComparison>> {
    Json(site.load.status())
}

async fn load_events(
    State(site): State<DemoSite>,
    Extension(stopping): Extension<ShutdownSignal>,
) -> StreamResponse<JobStatus<LoadComparison>> {
    EventStream::snapshots(stopping, move || ready(Ok(site.load.status()))).await
}

async fn start_load(
    State(site): State<DemoSite>,
    _: AdminUser,
    Extension(ShutdownSignal(stopping)): Extension<ShutdownSignal>,
    JsonBody(request): JsonBody<LoadRequest>,
) -> JobResponse<LoadComparison> {
    request.check().map_err(|why| Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid_load", why))?;
    let lock = site.faults.try_lock()?;
    let job = site.load.clone();
    let comparing = async move {
        let _lock = lock;
        request.compare(&site).await
    };
    Ok(AcceptedResponse(job.start(LoadComparison::default(), stopping, comparing)?))
}

async fn replayed(State(site): State<DemoSite>) -> Json<JobStatus<ReplayProgress>> {
    Json(site.replay.status())
}

async fn replay_events(
    State(site): State<DemoSite>,
    Extension(stopping): Extension<ShutdownSignal>,
) -> StreamResponse<JobStatus<ReplayProgress>> {
    EventStream::snapshots(stopping, move || ready(Ok(site.replay.status()))).await
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct CrashReplayRequest {
    /// `producer`, `broker`, `master`, `consumer`, or parts of the names of crash points. Empty means all.
    #[serde(default)]
    points: Vec<String>,
}

async fn start_replay(
    State(site): State<DemoSite>,
    _: AdminUser,
    Extension(ShutdownSignal(stopping)): Extension<ShutdownSignal>,
    JsonBody(CrashReplayRequest { points }): JsonBody<CrashReplayRequest>,
) -> JobResponse<ReplayProgress> {
    if !failpoints::ARE_BUILT {
        return Err(FaultError::NoCrashPoints.into());
    }
    let progress = ReplayProgress::new(&points);
    if progress.rows.is_empty() {
        let detail = "no crash point is called that: name producer, broker, master or consumer";
        return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "unknown_point", detail));
    }
    let options = CrashReplayOptions { points, orders: REPLAYED_ORDERS, data: site.data.join("replay") };
    let job = site.replay.clone();
    let replaying = async move {
        // The files of a replay stay until the next one, because an error names its log.
        if options.data.exists() {
            tokio::fs::remove_dir_all(&options.data).await?;
        }
        replay::paid_no_red_packet(options, |progress| job.update(|shown| shown.clone_from(progress))).await.map(drop)
    };
    Ok(AcceptedResponse(site.replay.start(progress, stopping, replaying)?))
}

fn failed(error: anyhow::Error) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", format!("{error:#}"))
}

impl From<JobRunningError> for Problem {
    fn from(running: JobRunningError) -> Problem {
        Problem::new(StatusCode::CONFLICT, "busy", running)
    }
}

impl From<FaultError> for Problem {
    fn from(error: FaultError) -> Problem {
        let name = match error {
            FaultError::Busy => "busy",
            FaultError::NoCrashPoints => "no_crash_points",
            FaultError::SharedRedis => "shared_redis",
            FaultError::NoGroup => "no_replica_group",
        };
        Problem::new(StatusCode::CONFLICT, name, error)
    }
}
