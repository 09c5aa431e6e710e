//! Headers between Apache's tools and a controller. A `brokerId` here is a replica's id, which is never 0.

use bytestring::ByteString;

use super::headers;

headers! {
    /// CONTROLLER_ELECT_MASTER (1002).
    ElectMaster {
        cluster_name: ByteString = "clusterName",
        broker_name: ByteString = "brokerName",
        broker_id: u64 = "brokerId",
    }

    /// CONTROLLER_GET_REPLICA_INFO (1004).
    GetReplicaInfo {
        broker_name: ByteString = "brokerName",
    }

    /// The response to CONTROLLER_ELECT_MASTER (1002) and CONTROLLER_GET_REPLICA_INFO (1004).
    MasterOfGroup {
        master_broker_id: Option<u64> = "masterBrokerId",
        master_address: Option<ByteString> = "masterAddress",
        master_epoch: i32 = "masterEpoch",
        sync_state_set_epoch: i32 = "syncStateSetEpoch",
    }

    /// The response to CONTROLLER_GET_METADATA_INFO (1005).
    ControllerMetadata {
        group: ByteString = "group",
        controller_leader_id: ByteString = "controllerLeaderId",
        controller_leader_address: ByteString = "controllerLeaderAddress",
        is_leader: bool = "isLeader",
        /// `id:host:port` of each, separated by `;`.
        peers: ByteString = "peers",
    }

    /// CLEAN_BROKER_DATA (1011).
    CleanBrokerData {
        cluster_name: Option<ByteString> = "clusterName",
        broker_name: ByteString = "brokerName",
        /// Ids separated by `;`. Without any, the whole group is meant.
        ids: Option<ByteString> = "brokerControllerIdsToClean",
    }
}
