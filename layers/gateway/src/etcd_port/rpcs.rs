//! The table of etcd's RPCs: their JSON paths, their permissions, and those that are rejected.

use security::Class;

pub(super) const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
pub(super) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Each RPC that is served, with its paths under `/v3/` in the JSON form.
pub(super) const SERVED: [(&str, &[&str]); 22] = [
    (AUTHENTICATE, &["auth/authenticate"]),
    ("/etcdserverpb.KV/Range", &["kv/range"]),
    ("/etcdserverpb.KV/Put", &["kv/put"]),
    ("/etcdserverpb.KV/DeleteRange", &["kv/deleterange"]),
    ("/etcdserverpb.KV/Txn", &["kv/txn"]),
    ("/etcdserverpb.KV/Compact", &["kv/compaction"]),
    ("/etcdserverpb.Watch/Watch", &["watch"]),
    ("/etcdserverpb.Lease/LeaseGrant", &["lease/grant"]),
    ("/etcdserverpb.Lease/LeaseRevoke", &["lease/revoke", "kv/lease/revoke"]),
    (KEEP_ALIVE, &["lease/keepalive"]),
    ("/etcdserverpb.Lease/LeaseTimeToLive", &["lease/timetolive", "kv/lease/timetolive"]),
    ("/etcdserverpb.Lease/LeaseLeases", &["lease/leases", "kv/lease/leases"]),
    ("/etcdserverpb.Cluster/MemberList", &["cluster/member/list"]),
    ("/etcdserverpb.Maintenance/Status", &["maintenance/status"]),
    ("/etcdserverpb.Maintenance/Alarm", &["maintenance/alarm"]),
    ("/v3lockpb.Lock/Lock", &["lock/lock"]),
    ("/v3lockpb.Lock/Unlock", &["lock/unlock"]),
    ("/v3electionpb.Election/Campaign", &["election/campaign"]),
    ("/v3electionpb.Election/Proclaim", &["election/proclaim"]),
    ("/v3electionpb.Election/Leader", &["election/leader"]),
    ("/v3electionpb.Election/Observe", &["election/observe"]),
    ("/v3electionpb.Election/Resign", &["election/resign"]),
];

/// The RPCs that last as long as their client wants, and so must not take the slots of other requests.
pub(super) const LONG: [&str; 5] = [
    "/etcdserverpb.Watch/Watch",
    KEEP_ALIVE,
    "/v3lockpb.Lock/Lock",
    "/v3electionpb.Election/Campaign",
    "/v3electionpb.Election/Observe",
];

pub(super) const NO_MEMBERS: &str =
    "tinykv: members cannot be changed; start more gateways, and add stores with tinykv-server";
pub(super) const NO_DEFRAGMENT: &str =
    "tinykv: Defragment is not supported, and not needed: the stores free space by themselves";
const NO_AUTH: &str =
    "tinykv: there are no users and roles; use certificates or tokens, see tinykv-ctl token";
const NO_SNAPSHOT: &str = "tinykv: Snapshot is not supported; use tinykv-ctl backup";
const NO_SUCH_RPC: &str = "tinykv: this part of etcd's API is not supported";

/// Returns the permission that an RPC needs, or why it is not supported. Compact frees nothing, so it needs no more than a put.
pub(super) fn class(path: &str) -> Result<Class, &'static str> {
    if !SERVED.iter().any(|(served, _)| *served == path) {
        return Err(rejection(path));
    }
    if path == AUTHENTICATE {
        return Ok(Class::Login);
    }
    let shows_no_data = path.contains(".Cluster/") || path.contains(".Maintenance/");
    Ok(if shows_no_data { Class::Gateways } else { Class::Keys })
}

/// Returns why a path of gRPC or of the JSON form is not served.
pub(super) fn rejection(path: &str) -> &'static str {
    let path = path.to_ascii_lowercase();
    let reasons = [
        ("auth/", NO_AUTH),
        ("cluster/member", NO_MEMBERS),
        ("maintenance/snapshot", NO_SNAPSHOT),
        ("maintenance/defragment", NO_DEFRAGMENT),
    ];
    reasons.into_iter().find(|(part, _)| path.contains(part)).map_or(NO_SUCH_RPC, |(_, why)| why)
}
