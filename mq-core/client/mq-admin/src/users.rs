//! Users and access lists. A read goes to the master of each broker, and `catalog.rs` says where a change goes.

use bytes::Bytes;
use mq_client::ClientError;
use mq_protocol::ByteString;
use mq_protocol::body::{
    AccessExplanation, AclInfo, ImportedUsers, KvTable, MASTER_ID, UserChange, UserDetails, UserInfo, to_json,
};
use mq_protocol::cluster::ClusterView;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{AclSubject, DeleteAcl, ExplainAccess, ListAcls, ListUsers, UserName};
use serde::de::DeserializeOwned;

use crate::{Admin, from_json};

/// The requests that may carry a password or signing keys.
const REQUESTS_WITH_SECRETS: [i32; 4] =
    [request::AUTH_CREATE_USER, request::AUTH_UPDATE_USER, request::CHANGE_USER, request::IMPORT_USERS];

/// Manages the users of some brokers. [`Admin::users`] makes it. Brokers serve these requests to Super users and nodes.
#[derive(Clone, Debug)]
pub struct UserAdmin {
    admin: Admin,
    /// Each broker name with the address of its master, if it has one. It is never empty.
    masters: Vec<(String, Option<ByteString>)>,
    /// False if the caller has chosen one broker.
    is_for_all_brokers: bool,
}

/// What one broker responded.
#[derive(Clone, Debug)]
pub struct BrokerResult<T> {
    pub broker: String,
    pub result: Result<T, ClientError>,
}

/// What each broker responded, sorted by broker name. A failure at one does not keep the request from the others.
#[derive(Clone, Debug)]
#[must_use]
pub struct BrokerResults<T>(pub Vec<BrokerResult<T>>);

impl<T> BrokerResults<T> {
    /// Returns each broker name with its response. Fails with [`ClientError::PartialFailure`] if only some succeeded,
    /// and with the first error if none did.
    pub fn all(self) -> Result<Vec<(String, T)>, ClientError> {
        let mut responses = Vec::new();
        let mut failed = Vec::new();
        let mut reason = None;
        for BrokerResult { broker, result } in self.0 {
            match result {
                Ok(response) => responses.push((broker, response)),
                Err(error) => {
                    failed.push(broker);
                    reason.get_or_insert(error);
                }
            }
        }
        match reason {
            None => Ok(responses),
            Some(reason) if responses.is_empty() => Err(reason),
            Some(reason) => {
                let done = responses.into_iter().map(|(broker, _)| broker).collect();
                Err(ClientError::PartialFailure { failed, done, reason: Box::new(reason) })
            }
        }
    }

    /// Returns the first successful response, or else the first error.
    pub fn first(self) -> Result<T, ClientError> {
        let mut reason = None;
        for row in self.0 {
            match row.result {
                Ok(response) => return Ok(response),
                Err(error) => reason = reason.or(Some(error)),
            }
        }
        Err(reason.unwrap_or_else(no_broker))
    }
}

fn no_broker() -> ClientError {
    ClientError::Invalid("no broker is registered at the name servers".into())
}

impl Admin {
    /// Finds the masters of all brokers, or the master with this name or address.
    pub async fn users(&self, broker: Option<&str>) -> Result<UserAdmin, ClientError> {
        let masters: Vec<(String, Option<ByteString>)> = if broker.is_some() {
            self.masters_named(broker).await?.into_iter().map(|master| (master.name, Some(master.address))).collect()
        } else {
            let brokers = self.clusters().await?.broker_addr_table.into_values();
            let with_master = brokers.map(|broker| {
                let address = broker.broker_addrs.get(&MASTER_ID).map(|address| ByteString::from(address.as_str()));
                (broker.broker_name, address)
            });
            with_master.collect()
        };
        if masters.is_empty() {
            return Err(no_broker());
        }
        Ok(UserAdmin { admin: self.clone(), masters, is_for_all_brokers: broker.is_none() })
    }

    /// Manages the users of the broker at this address, without asking a name server. Results name it by the address.
    #[must_use]
    pub fn users_at(&self, address: &str) -> UserAdmin {
        UserAdmin {
            admin: self.clone(),
            masters: vec![(address.to_owned(), Some(address.into()))],
            is_for_all_brokers: false,
        }
    }
}

impl UserAdmin {
    pub async fn create_user(&self, user: &UserInfo) -> BrokerResults<()> {
        self.write(user_command(request::AUTH_CREATE_USER, &user.username).with_body(to_json(user))).await
    }

    /// Changes the fields that `user` has.
    pub async fn update_user(&self, user: &UserInfo) -> BrokerResults<()> {
        self.write(user_command(request::AUTH_UPDATE_USER, &user.username).with_body(to_json(user))).await
    }

    /// Deletes a user with its access list. It succeeds if there is no such user.
    pub async fn delete_user(&self, name: &str) -> BrokerResults<()> {
        self.write(user_command(request::AUTH_DELETE_USER, name)).await
    }

    /// Rotates a user's secret, or changes its quotas. Only Checkback's brokers support this.
    pub async fn change_user(&self, change: &UserChange) -> BrokerResults<()> {
        self.write(Command::request(request::CHANGE_USER).with_body(to_json(change))).await
    }

    /// Adds the users of a table that do not exist yet. Only Checkback's brokers support this.
    pub async fn import_users(&self, table_json: &[u8]) -> BrokerResults<ImportedUsers> {
        self.write(Command::request(request::IMPORT_USERS).with_body(Bytes::copy_from_slice(table_json))).await
    }

    pub async fn user(&self, name: &str) -> BrokerResults<Option<UserInfo>> {
        self.call_each(user_command(request::AUTH_GET_USER, name)).await
    }

    /// Lists the users whose names contain `filter`.
    pub async fn list_users(&self, filter: Option<&str>) -> BrokerResults<Vec<UserInfo>> {
        self.call_each(Command::request_with(request::AUTH_LIST_USER, &ListUsers { filter: filter.map(Into::into) }))
            .await
    }

    /// Lists the users whose names contain `filter`, with quotas and access lists. Only Checkback's brokers support this.
    pub async fn list_user_details(&self, filter: Option<&str>) -> BrokerResults<Vec<UserDetails>> {
        let header = ListUsers { filter: filter.map(Into::into) };
        self.call_each(Command::request_with(request::LIST_USER_DETAILS, &header)).await
    }

    /// Adds entries to a user's access list. An entry replaces one with the same policy type and resource.
    pub async fn create_acl(&self, acl: &AclInfo) -> BrokerResults<()> {
        self.write(acl_command(request::AUTH_CREATE_ACL, &acl.subject).with_body(to_json(acl))).await
    }

    /// Deletes the entry for `resource`, or without one the whole access list. `subject` is `User:NAME`.
    pub async fn delete_acl(
        &self,
        subject: &str,
        policy_type: Option<&str>,
        resource: Option<&str>,
    ) -> BrokerResults<()> {
        let header = DeleteAcl {
            subject: subject.into(),
            policy_type: policy_type.map(Into::into),
            resource: resource.map(Into::into),
        };
        self.write(Command::request_with(request::AUTH_DELETE_ACL, &header)).await
    }

    /// Returns the access list of `subject`, which is `User:NAME`.
    pub async fn acl(&self, subject: &str) -> BrokerResults<Option<AclInfo>> {
        self.call_each(acl_command(request::AUTH_GET_ACL, subject)).await
    }

    /// Lists the access lists whose subjects and resources contain these texts.
    pub async fn list_acls(
        &self,
        subject_filter: Option<&str>,
        resource_filter: Option<&str>,
    ) -> BrokerResults<Vec<AclInfo>> {
        let header = ListAcls {
            subject_filter: subject_filter.map(Into::into),
            resource_filter: resource_filter.map(Into::into),
        };
        self.call_each(Command::request_with(request::AUTH_LIST_ACL, &header)).await
    }

    /// Says whether a user may do something, and which entry decides. Only Checkback's brokers support this.
    pub async fn explain_access(&self, query: &ExplainAccess) -> BrokerResults<AccessExplanation> {
        self.call_each(Command::request_with(request::EXPLAIN_ACCESS, query)).await
    }

    /// Returns the brokers that report that their authentication is disabled.
    pub async fn open_brokers(&self) -> Vec<String> {
        let is_open = |info: &KvTable| info.table.get("authenticationMode").is_some_and(|mode| mode == "disabled");
        let BrokerResults(rows) = self.call_each::<KvTable>(Command::request(request::GET_BROKER_RUNTIME_INFO)).await;
        rows.into_iter().filter(|row| row.result.as_ref().is_ok_and(is_open)).map(|row| row.broker).collect()
    }

    /// Returns true if a change reaches every broker. With a catalog it does, even if the caller has chosen one broker.
    pub async fn changes_all_brokers(&self) -> bool {
        if self.is_for_all_brokers {
            return true;
        }
        let BrokerResults(rows) = self.call_each::<ClusterView>(Command::request(request::GET_CLUSTER_VIEW)).await;
        rows.into_iter().any(|row| row.result.is_ok_and(|view| view.catalog.is_some()))
    }

    async fn write<T: DeserializeOwned + Default + Clone>(&self, command: Command) -> BrokerResults<T> {
        if !self.is_for_all_brokers {
            return self.call_each(command).await;
        }
        let plan = match self.admin.plan_change().await {
            Ok(plan) => plan,
            Err(error) => {
                let unchanged = self
                    .masters
                    .iter()
                    .map(|(broker, _)| BrokerResult { broker: broker.clone(), result: Err(error.clone()) });
                return BrokerResults(unchanged.collect());
            }
        };
        let masters =
            plan.recipients.iter().map(|master| (master.name.clone(), Some(master.address.clone()))).collect();
        let recipients = Self { admin: self.admin.clone(), masters, is_for_all_brokers: false };
        let results = recipients.call_each(command).await;
        self.admin.await_followers(plan, results).await
    }

    /// A broker that finds or returns nothing responds without a body.
    async fn call_each<T: DeserializeOwned + Default>(&self, command: Command) -> BrokerResults<T> {
        let code = command.code;
        let decode = move |address: &ByteString, response: &Command| {
            if response.body.is_empty() { Ok(T::default()) } else { from_json(address, code, response) }
        };
        let mut results = Vec::new();
        for (broker, address) in &self.masters {
            let result = match address {
                Some(address) => self.call(address, &command).await.and_then(|response| decode(address, &response)),
                None => Err(ClientError::Invalid(format!("{broker} has no master; try again when it has one"))),
            };
            results.push(BrokerResult { broker: broker.clone(), result });
        }
        BrokerResults(results)
    }

    async fn call(&self, address: &ByteString, command: &Command) -> Result<Command, ClientError> {
        let client = &self.admin.0;
        if REQUESTS_WITH_SECRETS.contains(&command.code) {
            client.security().check_encrypted(address)?;
        }
        Ok(client.call_broker(address, command.clone(), client.request_timeout()).await?)
    }
}

fn user_command(code: i32, name: &str) -> Command {
    Command::request_with(code, &UserName { username: name.into() })
}

fn acl_command(code: i32, subject: &str) -> Command {
    Command::request_with(code, &AclSubject { subject: subject.into() })
}
