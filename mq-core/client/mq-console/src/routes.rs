//! The paths of the API. One table makes the router and the OpenAPI document. A program that only serves the router
//! does not contain the code of the document.

use aide::axum::ApiRouter;
use aide::openapi::{Info, OpenApi};
use axum::Router;

use crate::api::{
    brokers, dead_letters, groups, message_list, messages, outboxes, overview, producers, rates, resets, search,
    session, time_series, timers, topics, traces, transactions, users,
};
use crate::state::AppState;

macro_rules! routes {
    ($($method:ident $path:literal => $handler:path,)+) => {
        pub(crate) fn api() -> Router<AppState> {
            Router::new()$(.route($path, axum::routing::$method($handler)))+
        }

        #[inline]
        fn described() -> ApiRouter<AppState> {
            ApiRouter::new()$(.api_route($path, aide::axum::routing::$method($handler)))+
        }
    };
}

routes! {
    get "/api/session" => session::current,
    post "/api/login" => session::log_in,
    post "/api/logout" => session::log_out,
    get "/api/overview" => overview::overview,
    get "/api/time-series" => time_series::time_series,

    get "/api/brokers" => brokers::list,
    get "/api/brokers/{name}" => brokers::details,
    post "/api/brokers/{name}/settings" => brokers::set,
    post "/api/brokers/{name}/clean" => brokers::clean,

    get "/api/topics" => topics::list,
    post "/api/topics" => topics::put,
    get "/api/topics/{topic}" => topics::details,
    get "/api/topics/{topic}/search" => search::search,
    post "/api/topics/{topic}/send" => messages::send,
    post "/api/topics/{topic}/delete" => topics::delete,

    get "/api/groups" => groups::list,
    post "/api/groups" => groups::put,
    get "/api/groups/{group}" => groups::details,
    post "/api/groups/{group}/delete" => groups::delete,
    post "/api/groups/{group}/skip" => resets::skip,
    get "/api/groups/{group}/reset" => resets::plan,
    post "/api/groups/{group}/reset" => resets::apply,
    get "/api/groups/{group}/rate" => rates::status,
    post "/api/groups/{group}/rate" => rates::set_rate,
    post "/api/groups/{group}/pause" => rates::set_pause,

    get "/api/producers" => producers::list,

    get "/api/messages" => message_list::list,
    get "/api/messages/{offsetId}" => messages::details,
    post "/api/messages/{offsetId}/resend" => messages::resend,

    get "/api/dead-letters" => dead_letters::groups,
    get "/api/dead-letters/{group}" => dead_letters::list,
    get "/api/dead-letters/{group}/errors" => dead_letters::errors,
    post "/api/dead-letters/{group}/resend" => dead_letters::resend,
    post "/api/dead-letters/{group}/dismiss" => dead_letters::dismiss,

    get "/api/outboxes/rejected" => outboxes::list,
    post "/api/outboxes/retry" => outboxes::retry,
    post "/api/outboxes/discard" => outboxes::discard,

    get "/api/traces" => traces::traces,
    get "/api/explain" => traces::explain,

    get "/api/transactions" => transactions::list,
    get "/api/transactions/{broker}/{number}" => transactions::details,
    post "/api/transactions/{broker}/{number}/check" => transactions::check,
    post "/api/transactions/{broker}/{number}/resolve" => transactions::resolve,
    post "/api/transactions/{broker}/{number}/resume" => transactions::resume,
    post "/api/transactions/resume" => transactions::resume_all,
    get "/api/audit" => transactions::audit,
    get "/api/timers" => timers::timers,

    get "/api/users" => users::list,
    post "/api/users" => users::add,
    get "/api/users/{user}" => users::details,
    post "/api/users/{user}/status" => users::set_status,
    post "/api/users/{user}/rotate" => users::rotate,
    post "/api/users/{user}/quotas" => users::set_quotas,
    post "/api/users/{user}/delete" => users::delete,
    post "/api/users/{user}/entries" => users::put_entry,
    post "/api/users/{user}/entries/delete" => users::delete_entry,
    get "/api/users/{user}/explain" => users::explain,
}

/// Returns the document that is checked in as `docs/interfaces/console.json`. The pages take their types from it.
// An inline function is compiled only by its caller, which is a test.
#[inline]
#[must_use]
pub fn openapi() -> OpenApi {
    let description = "Times are Unix milliseconds. Without the cookie that /api/login sets, only the console's own machine \
                       may change something. With Apache's broker, paths that need Checkback's own requests return 501.";
    let info = Info {
        title: "Checkback console".to_owned(),
        description: Some(description.to_owned()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Info::default()
    };
    let mut document = OpenApi { info, ..OpenApi::default() };
    let _router = described().finish_api(&mut document);
    document
}
