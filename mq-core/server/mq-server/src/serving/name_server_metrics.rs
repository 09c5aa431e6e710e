//! The metrics port of a name server. It needs no user: the metrics are counts without names, and a name server knows
//! no users while the brokers are down.

use axum::Router;
use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;
use mq_http::HttpServer;
use mq_namesrv::{NameServerHandle, NameServerStats};
use mq_net::{Listener, NodeTls};
use tokio_util::sync::CancellationToken;

use super::metrics::{MAX_CONNECTIONS, PROMETHEUS_TEXT};

pub(crate) async fn serve(
    server: NameServerHandle,
    listener: Listener,
    tls: Option<NodeTls>,
    shutdown: CancellationToken,
) {
    let routes: Router = Router::new().route("/metrics", get(scrape)).with_state(server);
    let http = HttpServer::single_request("metrics", MAX_CONNECTIONS).tls(tls);
    http.serve(listener, move || routes.clone(), shutdown).await;
}

async fn scrape(State(server): State<NameServerHandle>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, PROMETHEUS_TEXT)], text(server.stats()))
}

fn text(stats: NameServerStats) -> String {
    let mut gauges: Vec<(&str, &str, usize)> = vec![
        ("checkback_ready", "1 while /readyz succeeds", stats.is_ready.into()),
        ("checkback_namesrv_brokers", "Masters, slaves and replicas that are registered", stats.brokers),
        ("checkback_namesrv_topics", "Topics that have a route", stats.topics),
    ];
    if let Some(controller) = stats.controller {
        gauges.extend([
            ("checkback_controller_has_leader", "1 while this node knows a leader", usize::from(controller.has_leader)),
            ("checkback_controller_is_leader", "1 while this node leads", usize::from(controller.is_leader)),
            ("checkback_controller_voters", "Name servers that vote", controller.voters),
            ("checkback_controller_groups", "Replica groups", controller.groups),
            ("checkback_controller_groups_without_master", "Groups without a master", controller.groups_without_master),
        ]);
    }
    let families = gauges.into_iter().map(|(name, help, value)| {
        format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name}{{node_type=\"namesrv\"}} {value}\n")
    });
    families.collect()
}
