//! The requests about users and access lists. As at Apache, a name in the header wins over the one in the body, and a
//! query that finds nothing succeeds without a body.

use mq_auth::Principal;
use mq_protocol::body::{self, AclInfo, UserInfo};
use mq_protocol::command::Command;
use mq_protocol::header::{AclSubject, ListUsers, UserName, UserTableVersion};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::background::follower::forward_user_change;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::remoting::reply::{self, HandlerResult, Response, ResponseResult, empty, json};
use crate::service::{Completion, Service};

pub(crate) fn create(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    on_master(service, from, request, || service.create_user(from, user_info(request)?).and_then(empty))
}

pub(crate) fn update(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    on_master(service, from, request, || service.update_user(from, user_info(request)?).and_then(empty))
}

pub(crate) fn change(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.change_user(from, body_with_password(request)?).and_then(empty)
}

pub(crate) fn delete(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    on_master(service, from, request, || {
        let UserName { username } = request.header()?;
        service.delete_user(from, username.to_string()).and_then(empty)
    })
}

pub(crate) fn import(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.import_users(from, request.body.to_vec()).and_then(json)
}

pub(crate) fn get(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let UserName { username } = request.header()?;
    service.user(from, &username).and_then(json_if_found)
}

pub(crate) fn list(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let ListUsers { filter } = request.header()?;
    service.users(from, filter.as_deref()).and_then(json_unless_empty)
}

pub(crate) fn details(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let ListUsers { filter } = request.header()?;
    service.user_details(from, filter.as_deref()).and_then(json)
}

pub(crate) fn put_acl(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    on_master(service, from, request, || {
        let AclSubject { subject } = request.header()?;
        let acl: AclInfo = body::from_json("access list", &request.body)?;
        service.put_acl(from, AclInfo { subject: subject.to_string(), ..acl }).and_then(empty)
    })
}

pub(crate) fn delete_acl(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    on_master(service, from, request, || service.delete_acl(from, request.header()?).and_then(empty))
}

pub(crate) fn get_acl(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let AclSubject { subject } = request.header()?;
    service.acl(from, &subject).and_then(json_if_found)
}

pub(crate) fn list_acls(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.acls(from, &request.header()?).and_then(json_unless_empty)
}

pub(crate) fn explain(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    service.explain_access(from, &request.header()?).and_then(json)
}

/// Omits the table if the slave has its version.
pub(crate) fn table(service: &Service, from: &Connection, request: &Command) -> HandlerResult {
    let UserTableVersion { version: known } = request.header()?;
    service.user_table(from).and_then(move |table| {
        let version = Some(table.version());
        let response = if version == known { Response::success() } else { reply::body(table.to_json().into())? };
        Ok(response.with_header(&UserTableVersion { version }))
    })
}

/// Runs `change`, or has the master of a plain slave do so. mqadmin sends these requests to slaves too, and stops at the
/// first error.
fn on_master(
    service: &Service,
    from: &Connection,
    request: &Command,
    change: impl FnOnce() -> HandlerResult,
) -> HandlerResult {
    let Some(slave) = service.slave_for_user_change(from)? else { return change() };
    let (request, is_node) = (request.clone(), matches!(from.principal(), Principal::Node));
    Ok(Completion::Async(Box::pin(async move {
        let response = forward_user_change(&slave, request, is_node).await.map_err(|error| {
            let message = format!("this slave has no response from its master, which changes users: {error}");
            BrokerError::new(ErrorKind::Unavailable, message)
        })?;
        Ok(Completion::Ready(Response::new(response.code, response.remark)))
    })))
}

fn user_info(request: &Command) -> Result<UserInfo, BrokerError> {
    let UserName { username } = request.header()?;
    Ok(UserInfo { username: username.to_string(), ..body_with_password(request)? })
}

/// Drops the parser's error, because it may quote the password.
fn body_with_password<T: DeserializeOwned>(request: &Command) -> Result<T, BrokerError> {
    body::from_json("user", &request.body)
        .map_err(|_| BrokerError::new(ErrorKind::InvalidArgument, "the request's body is not the JSON of a user"))
}

fn json_if_found(value: Option<impl Serialize>) -> ResponseResult {
    value.map_or_else(|| empty(()), json)
}

fn json_unless_empty(values: Vec<impl Serialize>) -> ResponseResult {
    if values.is_empty() { empty(()) } else { json(values) }
}
