//! The page of producers: the clients that are connected to the masters, by producer group.

use axum::Json;
use axum::extract::{Extension, Query};
use mq_protocol::body::name_matches;
use schemars::JsonSchema;
use serde::Serialize;

use super::SearchQuery;
use crate::console::Console;
use crate::problem::ApiResult;
use crate::tables::{Page, PageQuery};

/// The connection of one producer to one broker.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Producer {
    group: String,
    client: String,
    address: String,
    broker: String,
    language: String,
    /// `remoting` or `grpc`.
    protocol: String,
    /// The version of a gRPC client's library, or the RocketMQ release that a remoting client names.
    version: String,
    /// The time of its last heartbeat.
    last_heartbeat_at: i64,
}

/// The rows are ordered by broker, then by group.
pub(crate) async fn list(
    Extension(console): Extension<Console>,
    Query(SearchQuery { search }): Query<SearchQuery>,
    Query(paging): Query<PageQuery>,
) -> ApiResult<Page<Producer>> {
    let search = search.unwrap_or_default();
    let mut rows = Vec::new();
    for master in console.masters().await? {
        let groups = console.admin.all_producers(&master).await?.data;
        for (group, clients) in groups.iter().filter(|(group, _)| name_matches(group, &search)) {
            for client in clients {
                let (protocol, version) = client.protocol_and_version();
                rows.push(Producer {
                    group: group.clone(),
                    client: client.client_id.clone(),
                    // Java writes a slash before an address.
                    address: client.remote_ip.trim_start_matches('/').to_owned(),
                    broker: master.name.clone(),
                    language: client.language.clone(),
                    protocol: protocol.to_owned(),
                    version,
                    last_heartbeat_at: client.last_update_timestamp,
                });
            }
        }
    }
    let line = match !rows.is_empty() && rows.iter().all(|row| row.group == search) {
        true => console.lines.admin("producer clients").argument(&search),
        false => console.lines.admin("producer list"),
    };
    Ok(Json(paging.cut(rows, line.end())?))
}
