//! What tests of the tier do to a group: the losses, and an operator's commands after them.

use mq_broker::tier::testing::FaultyStore;
use mq_broker::{RestoreOptions, RestoreReport, restore_on};

use super::*;

impl Group {
    /// Turns the tier on for a machine that is switched off.
    pub(crate) fn use_bucket(&mut self, machine: usize, bucket: &Arc<FaultyStore>) {
        crate::tier::use_bucket(&mut self.machines[machine].config, bucket);
    }

    /// Adds lines to the `broker.conf` of a machine, for its next start.
    pub(crate) fn configure(&mut self, machine: usize, settings: &str) {
        assert_eq!(self.machines[machine].config.apply(settings).unwrap(), []);
    }

    /// Cuts a machine off from the others, and waits until one of them leads.
    pub(crate) async fn depose(&self, machine: usize) {
        self.cut_off(machine, CutDirection::Both);
        self.master_where(|master| master != machine).await;
    }

    /// Ends all faults of the network, and waits until all replicas are in sync.
    pub(crate) async fn heal(&self) {
        self.network.heal();
        self.in_sync(3).await;
    }

    /// Elects a replica outside the in-sync set, as `mq admin cluster accept-loss` does.
    pub(crate) async fn accept_loss(&self, machine: usize) {
        let to = eventually("the replica has its id", async || self.status(machine)?.id).await;
        eventually("the replica is elected", async || {
            let state = self.state().await;
            let is_elected = state.master == Some(to);
            if !is_elected {
                self.command(GroupCommand::AcceptLoss { version: state.version, to }).await;
            }
            is_elected
        })
        .await;
    }

    /// Kills all replicas at once, and leaves nothing of their directories.
    pub(crate) async fn destroy_disks(&mut self) {
        self.cut_power(&[0, 1, 2], CrashMode::Drop, 0).await;
        for ReplicaMachine { config, disk, .. } in &mut self.machines {
            *disk = CrashBackend::new();
            std::fs::remove_dir_all(&config.store_root).unwrap();
            std::fs::create_dir(&config.store_root).unwrap();
        }
    }

    pub(super) async fn delete_at_controller(&self) {
        eventually("the controller has deleted the group", async || {
            let (_, response) = self.name_servers.query_leader(Command::request(request::GET_GROUPS)).await?;
            let mut groups = group::decode::<ReplicaGroupReports>(&response.body).ok()?;
            let Some(report) = groups.remove(NAME) else { return Some(()) };
            self.command(GroupCommand::Delete { version: report.state.version }).await;
            None
        })
        .await;
    }

    /// Deletes the group at the controller, restores the first machine from the bucket, and bootstraps a group from it.
    pub(crate) async fn restore(&mut self) -> RestoreReport {
        self.delete_at_controller().await;
        let ReplicaMachine { config, disk, .. } = &self.machines[0];
        let report = Box::pin(restore_on(Arc::new(disk.clone()), config, RestoreOptions::default())).await.unwrap();
        self.bootstrap().await;
        // A busy machine may have added an election, and only the restored replica forks the branch.
        self.transfer(0).await;
        report
    }
}
