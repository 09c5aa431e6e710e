//! What a fault switch works with: the shop and its buyers, the supervisor, the broker's tools, and the tables behind the services.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use mq_admin::Admin;
use mq_client::ClientOptions;
use serde_json::json;
use shop_platform::events::ORDER_PAID;
use shop_simulators::gateway::GatewayFaultPlan;

use super::effects::{PaymentEffectCounts, PaymentEffectRows};
use crate::stack::control::SupervisorHandle;
use crate::stack::group::ReplicaGroup;
use crate::stack::shop::{ShopDriver, until};
use crate::stack::storage::ShopDatabases;
use crate::stack::up::ShopProcessStack;

pub(super) struct FaultContext {
    pub(super) shop: ShopDriver,
    pub(super) control: SupervisorHandle,
    pub(super) admin: Admin,
    /// `None` if the shop has one broker.
    pub(super) group: Option<ReplicaGroup>,
    /// The SQLite file of order-service.
    pub(super) orders: PathBuf,
    /// The URL of the shop's Redis. `None` if somebody else started it.
    pub(super) own_redis: Option<String>,
    databases: ShopDatabases,
}

impl FaultContext {
    pub(super) async fn new(stack: &ShopProcessStack) -> Result<Self> {
        Ok(Self {
            shop: ShopDriver::new(stack.at),
            control: stack.control.clone(),
            admin: Admin::new(ClientOptions::new(stack.at.name_server.to_string()))?,
            group: stack.group,
            orders: stack.programs.database("orders"),
            own_redis: stack.own_redis().map(str::to_owned),
            databases: ShopDatabases::open(&stack.programs).await?,
        })
    }

    /// Ends what a visitor may have left behind: a stopped part, a replica that lags, or a pending fault of the gateway.
    pub(super) async fn restore(&self) -> Result<()> {
        self.control.start_all().await?;
        if let Some(group) = &self.group {
            group.all_in_sync().await?;
        }
        self.shop.operator().put(self.shop.at.gateway, "/faults", &json!(GatewayFaultPlan::default())).await.map(drop)
    }

    pub(super) async fn effects(&self, order: &str) -> Result<PaymentEffectCounts> {
        Ok(PaymentEffectRows::read(&self.databases).await?.effects(order))
    }

    /// Waits until every service has handled the payments of these orders, and checks that each effect happened once.
    pub(super) async fn check_each_effect_once(&self, orders: &[String]) -> Result<()> {
        let are_complete = || async {
            let tables = PaymentEffectRows::read(&self.databases).await.ok()?;
            orders.iter().all(|order| tables.effects(order).is_complete()).then_some(())
        };
        until("all effects of the payments", are_complete).await?;
        // An effect that happens twice would come with a message that is still in the queue.
        until("all messages to be read", || async { (self.unread().await.ok()? == 0).then_some(()) }).await?;
        let tables = PaymentEffectRows::read(&self.databases).await?;
        for order in orders {
            let effects = tables.effects(order);
            ensure!(effects.are_single(), "order {order} has {effects}");
        }
        Ok(())
    }

    /// The messages about payments that some group has not handled yet.
    async fn unread(&self) -> Result<u64> {
        let mut unread = 0;
        for group in self.consumer_groups().await? {
            unread += self.admin.client().lag(&group, ORDER_PAID).await?;
        }
        Ok(unread)
    }

    /// The groups that read about payments.
    pub(super) async fn consumer_groups(&self) -> Result<BTreeSet<String>> {
        let mut groups = BTreeSet::new();
        for broker in self.admin.masters().await? {
            groups.extend(self.admin.groups_of(&broker, ORDER_PAID).await?);
        }
        Ok(groups)
    }
}
