//! What a fault switch works with: the shop and its buyers, the supervisor, the broker's tools, and the tables behind the services.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use mq_admin::Admin;
use mq_client::ClientOptions;
use serde_json::json;
use shop_platform::events::{ORDER_EVENTS, tag};
use shop_simulators::gateway::GatewayFaultPlan;

use super::effects::{PaymentEffectRows, PaymentEffects};
use super::journal::FaultJournal;
use crate::stack::control::SupervisorHandle;
use crate::stack::group::ReplicaGroup;
use crate::stack::shop::{ShopDriver, retry, until};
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
    pub(super) uses_outbox: bool,
    pub(super) databases: ShopDatabases,
    pub(super) journal: FaultJournal,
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
            uses_outbox: stack.programs.uses_outbox,
            databases: ShopDatabases::open(&stack.programs).await?,
            journal: FaultJournal::default(),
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

    pub(super) async fn effects(&self, order: &str) -> Result<PaymentEffects> {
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
        for order in orders {
            retry("the payment to be read", || self.check_payment_consumed(order)).await?;
        }
        let tables = PaymentEffectRows::read(&self.databases).await?;
        for order in orders {
            let effects = tables.effects(order);
            ensure!(effects.are_single(), "an effect of order {order} did not happen exactly once: {effects}");
        }
        Ok(())
    }

    /// Fails until every group has acknowledged the payment. A group's lag would also count events that its filter skips.
    async fn check_payment_consumed(&self, order: &str) -> Result<()> {
        let mut events = self.admin.messages_by_key(ORDER_EVENTS, order, false).await?;
        events.retain(|event| event.tags() == Some(tag::PAID));
        let ends: Vec<_> = events.iter().map(|paid| ((*paid.queue).clone(), paid.queue_offset.plus(1))).collect();
        let groups = self.consumer_groups().await?;
        ensure!(!ends.is_empty() && !groups.is_empty(), "the broker lacks the payment or its consumers");
        for group in groups {
            ensure!(self.admin.client().lag_before(&group, &ends).await? == 0, "{group} has not acknowledged it");
        }
        Ok(())
    }

    /// The groups that read about payments.
    pub(super) async fn consumer_groups(&self) -> Result<BTreeSet<String>> {
        let mut groups = BTreeSet::new();
        for broker in self.admin.masters().await? {
            groups.extend(self.admin.groups_of(&broker, ORDER_EVENTS).await?);
        }
        Ok(groups)
    }
}
