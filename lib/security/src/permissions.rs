//! The permission that each RPC needs.
//!
//! An RPC that is not in the table is rejected, so a new RPC must be added here first; a test compares the table with
//! all services in `proto`.

use crate::identity::Class;

/// The class of an RPC, by its path, such as `/tinykvpb.TinyKv/KvGet`. `None` if there is no such RPC.
pub fn class(path: &str) -> Option<Class> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    match service {
        "tinykvpb.TinyKv" => store(method),
        "tikvpb.Tikv" => tikv(method),
        "tinykvext.TinyKvExt" => store_extension(method),
        "schedulerpb.Scheduler" => scheduler(method),
        "pdpb.PD" => pd(method),
        "tinykvext.SchedulerExt" => scheduler_extension(method),
        "tinykvext.Settings" => settings(method),
        "tinykvext.Diagnostics"
        | "grpc.health.v1.Health"
        | "grpc.reflection.v1.ServerReflection" => Some(Class::Status),
        _ => etcd(service.strip_prefix("etcdserverpb.")?, method),
    }
}

fn store(method: &str) -> Option<Class> {
    Some(match method {
        "Raft" | "Snapshot" => Class::Raft,
        "KvCheckTxnStatus" | "KvResolveLock" => Class::Locks,
        "KvGet" | "KvScan" | "KvPrewrite" | "KvCommit" | "KvBatchRollback" | "RawGet"
        | "RawPut" | "RawDelete" | "RawScan" | "Coprocessor" => Class::Data,
        _ => return None,
    })
}

fn tikv(method: &str) -> Option<Class> {
    Some(match method {
        // A store that gets UnsafeDestroyRange sends KvDeleteRange to the leaders.
        "KvCheckTxnStatus"
        | "KvResolveLock"
        | "KvCleanup"
        | "KvCheckSecondaryLocks"
        | "KvScanLock"
        | "KvDeleteRange" => Class::Locks,
        // A batch contains no request that needs more than this.
        "BatchCommands"
        | "KvGet"
        | "KvScan"
        | "KvBatchGet"
        | "KvAtomic"
        | "KvValidate"
        | "KvCount"
        | "KvScanChanges"
        | "KvAwaitChanges"
        | "KvReadValues"
        | "KvPrewrite"
        | "KvCommit"
        | "KvBatchRollback"
        | "KvPessimisticLock"
        | "KVPessimisticRollback"
        | "KvTxnHeartBeat"
        | "KvFlush"
        | "KvBufferBatchGet"
        | "UnsafeDestroyRange"
        | "RawGet"
        | "RawBatchGet"
        | "RawPut"
        | "RawBatchPut"
        | "RawDelete"
        | "RawBatchDelete"
        | "RawScan"
        | "RawBatchScan"
        | "RawDeleteRange"
        | "RawCompareAndSwap"
        | "RawGetKeyTTL"
        | "Coprocessor" => Class::Data,
        // The scheduler sends it for PD's SplitRegions.
        "SplitRegion" => Class::Splits,
        _ => return None,
    })
}

fn store_extension(method: &str) -> Option<Class> {
    Some(match method {
        "ScanChanges" | "CountRangeDeletes" => Class::Data,
        "RegionState" | "RaftState" | "StoreLoad" | "Probe" | "ListReplicas" => Class::Status,
        "BatchRaft" => Class::Raft,
        "ListUnlocked" => Class::Locks,
        // ComputeHash changes nothing, but reads all data of a region on each of its stores.
        "TransferLeader" | "RemovePeer" | "ComputeHash" => Class::Repairs,
        "AddPeer" => Class::Administration,
        _ => return None,
    })
}

fn scheduler(method: &str) -> Option<Class> {
    Some(match method {
        // A store takes the timestamp of a one-phase commit.
        "Tso" => Class::Locks,
        "GetMembers" | "IsBootstrapped" | "GetStore" | "GetAllStores" | "GetRegion"
        | "GetPrevRegion" | "GetRegionByID" | "ScanRegions" | "GetClusterConfig"
        | "GetGCSafePoint" | "GetOperator" => Class::Status,
        // `add-peer` needs an id for the new peer.
        "AllocID" => Class::Ids,
        "Bootstrap" | "PutStore" | "StoreHeartbeat" | "RegionHeartbeat" | "AskSplit" => {
            Class::Registration
        }
        "PutClusterConfig" | "ScatterRegion" | "UpdateGCSafePoint" => Class::Administration,
        _ => return None,
    })
}

fn pd(method: &str) -> Option<Class> {
    Some(match method {
        "QueryRegion" | "GetGCState" => Class::Status,
        // A backup only needs permission to read the data. A caller changes only its own service safe points.
        "UpdateServiceGCSafePoint" => Class::Data,
        "AdvanceTxnSafePoint" | "SplitRegions" => Class::Administration,
        _ => return scheduler(method),
    })
}

fn scheduler_extension(method: &str) -> Option<Class> {
    Some(match method {
        "ListStores" | "ListTokens" | "ListHolds" | "GcStatus" | "ListMembers" | "ResolveTime" => {
            Class::Status
        }
        // A joining scheduler adds itself. It becomes a voter only with a certificate of etcd's CA.
        "AddMember" => Class::Ids,
        "GcHeartbeat" | "ExchangeWaits" | "ReportFailure" => Class::Registration,
        "ReportBackup" | "GatewayHeartbeat" => Class::Data,
        "ChangeStore" | "PutComparison" => Class::Repairs,
        "MovePeer" | "MergeRegion" | "PutToken" | "ReleaseHold" | "RemoveMember" | "PutSetting"
        | "ForgetGateway" => Class::Administration,
        _ => return None,
    })
}

fn settings(method: &str) -> Option<Class> {
    Some(match method {
        "ListSettings" => Class::Status,
        "ChangeSetting" => Class::Administration,
        _ => return None,
    })
}

fn etcd(service: &str, method: &str) -> Option<Class> {
    Some(match (service, method) {
        ("KV", "Range" | "Put" | "DeleteRange" | "Txn")
        | (
            "Lease",
            "LeaseGrant" | "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive" | "LeaseLeases",
        ) => Class::Data,
        ("Cluster", "MemberList") | ("Maintenance", "Status") => Class::Status,
        ("KV", "Compact")
        | ("Maintenance", "Alarm" | "Defragment")
        | ("Cluster", "MemberAdd" | "MemberRemove" | "MemberUpdate" | "MemberPromote") => {
            Class::Administration
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn every_rpc_has_a_class() {
        let described = FileDescriptorSet::decode(proto::FILE_DESCRIPTOR_SET).unwrap();
        let mut rpcs = 0;
        // Only a gateway serves these, and has its own table.
        let of_gateways = ["Watch", "Lock", "Election", "Auth"];
        for file in &described.file {
            for service in file.service.iter().filter(|it| !of_gateways.contains(&it.name())) {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    assert!(class(&path).is_some(), "{path} has no class in permissions.rs");
                    rpcs += 1;
                }
            }
        }
        assert!(rpcs > 60, "{rpcs}");
    }

    #[test]
    fn unknown_rpcs_have_no_class() {
        for path in ["", "/", "tinykvpb.TinyKv/KvGet", "/tinykvpb.TinyKv/Kvget", "/x.KV/Range"] {
            assert_eq!(class(path), None, "{path}");
        }
        assert_eq!(class("/grpc.health.v1.Health/Check"), Some(Class::Status));
    }
}
