//! The flags with which a tool reaches a cluster, and the hints for a connection that fails.

use anyhow::Result;
use clap::Args;
use mq_admin::Admin;
use mq_client::{CallError, ClientError, ClientOptions, RequestError};
use mq_protocol::codes::response;

use super::credentials::{ClientSecurityFlags, with_credentials_hint};

/// The options that all commands share.
#[derive(Debug, Args)]
pub(crate) struct CommonOptions {
    /// Name servers, `host:port` each, separated by `;`.
    #[arg(
        short,
        long,
        global = true,
        value_name = "ADDRESSES",
        env = "NAMESRV_ADDR",
        default_value = "127.0.0.1:9876"
    )]
    pub(crate) namesrv: String,
    #[command(flatten)]
    pub(crate) security: ClientSecurityFlags,
}

impl CommonOptions {
    pub(crate) async fn connect(&self) -> Result<Admin> {
        let security = self.security.resolve(&self.namesrv).await?;
        Ok(Admin::new(ClientOptions::new(&self.namesrv).security(security))?)
    }

    /// Adds a hint to the error if no name server is at the address, if a broker is, or if credentials are missing.
    pub(crate) fn with_hint(&self, error: anyhow::Error) -> anyhow::Error {
        let error = with_credentials_hint(error);
        let is_configured = |name: &str| self.namesrv.split(';').any(|address| address.trim() == name);
        if let Some(ClientError::Call(CallError::Request(RequestError::Connect { address, .. }))) = error.downcast_ref()
            && is_configured(address)
        {
            let hint = format!(
                "no name server at {address}: give its address with --namesrv or NAMESRV_ADDR, or start one with `mq up`"
            );
            return error.context(hint);
        }
        let rejection = match error.downcast_ref::<ClientError>() {
            Some(ClientError::Call(CallError::Rejected(rejection))) => rejection,
            _ => return error,
        };
        if !is_configured(&rejection.address) || rejection.code != response::REQUEST_CODE_NOT_SUPPORTED {
            return error;
        }
        let hint = format!(
            "{} is not a name server: give the address of one (port 9876 by default) with --namesrv or NAMESRV_ADDR, and that of a \
             broker with --broker",
            rejection.address
        );
        error.context(hint)
    }
}
