//! The messages of etcd's v3 API that Quorate uses: each field's number, name and type.
//!
//! Messages with the same fields share a type. A `oneof` is a set of plain fields, which has the same
//! encoding.
#![allow(missing_docs, reason = "etcd's API reference describes every field")]

use bytes::Bytes;
use serde_json::Value;

use crate::json::{Json, Names, is_field, write_field};

const EVENT_TYPES: Names = &["PUT", "DELETE"];
const SORT_ORDERS: Names = &["NONE", "ASCEND", "DESCEND"];
const SORT_TARGETS: Names = &["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
const RELATIONS: Names = &["EQUAL", "GREATER", "LESS", "NOT_EQUAL"];
const COMPARE_TARGETS: Names = &["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
const FILTERS: Names = &["NOPUT", "NODELETE"];
const ALARM_ACTIONS: Names = &["GET", "ACTIVATE", "DEACTIVATE"];
const MODES: Names = &["READ", "WRITE", "READWRITE"];
const ALARMS: Names = &["NONE", "NOSPACE", "CORRUPT"];

/// The [`Event::kind`] of a deletion.
pub const DELETE: i32 = 1;

/// Defines messages with both encodings. A field is `NUMBER NAME [as JSON-NAME]: TYPE = [PROST-TYPE]
/// [in ENUM-NAMES]`.
macro_rules! messages {
    ($($message:ident {
        $($tag:tt $field:ident $(as $json:literal)?: $type:ty = [$($kind:tt)*] $(in $names:ident)?,)*
    })*) => {$(
        #[derive(Clone, PartialEq, prost::Message)]
        pub struct $message {
            $(#[prost($($kind)*, tag = $tag)] pub $field: $type,)*
        }

        #[allow(unused_mut, unused_variables, reason = "one message has no fields")]
        impl Json for $message {
            fn write(&self, _: Names, out: &mut String) {
                out.push('{');
                $(write_field([$($json,)? stringify!($field)][0], &self.$field, [$($names,)? &[]][0], out);)*
                out.push('}');
            }

            fn read(value: Value, _: Names) -> Option<$message> {
                let (Value::Object(fields), mut message) = (value, $message::default()) else { return None };
                for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
                    $(if is_field(&name, [$($json,)? stringify!($field)][0]) {
                        message.$field = Json::read(value, [$($names,)? &[]][0])?;
                    } else)* {
                        // Unknown fields are ignored.
                    }
                }
                Some(message)
            }
        }
    )*};
}

messages! {
    Empty {}
    ResponseHeader {
        1 cluster_id: u64 = [uint64],
        2 member_id: u64 = [uint64],
        3 revision: i64 = [int64],
        4 raft_term: u64 = [uint64],
    }
    HeaderResponse {
        1 header: Option<ResponseHeader> = [message, optional],
    }
    KeyValue {
        1 key: Bytes = [bytes = "bytes"],
        2 create_revision: i64 = [int64],
        3 mod_revision: i64 = [int64],
        4 version: i64 = [int64],
        5 value: Bytes = [bytes = "bytes"],
        6 lease: i64 = [int64],
    }
    Event {
        1 kind as "type": i32 = [int32] in EVENT_TYPES,
        2 kv: Option<KeyValue> = [message, optional],
        3 prev_kv: Option<KeyValue> = [message, optional],
    }
    RangeRequest {
        1 key: Bytes = [bytes = "bytes"],
        2 range_end: Bytes = [bytes = "bytes"],
        3 limit: i64 = [int64],
        4 revision: i64 = [int64],
        5 sort_order: i32 = [int32] in SORT_ORDERS,
        6 sort_target: i32 = [int32] in SORT_TARGETS,
        7 serializable: bool = [bool],
        8 keys_only: bool = [bool],
        9 count_only: bool = [bool],
        10 min_mod_revision: i64 = [int64],
        11 max_mod_revision: i64 = [int64],
        12 min_create_revision: i64 = [int64],
        13 max_create_revision: i64 = [int64],
    }
    RangeResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 kvs: Vec<KeyValue> = [message, repeated],
        3 more: bool = [bool],
        4 count: i64 = [int64],
    }
    PutRequest {
        1 key: Bytes = [bytes = "bytes"],
        2 value: Bytes = [bytes = "bytes"],
        3 lease: i64 = [int64],
        4 prev_kv: bool = [bool],
        5 ignore_value: bool = [bool],
        6 ignore_lease: bool = [bool],
    }
    PutResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 prev_kv: Option<KeyValue> = [message, optional],
    }
    DeleteRangeRequest {
        1 key: Bytes = [bytes = "bytes"],
        2 range_end: Bytes = [bytes = "bytes"],
        3 prev_kv: bool = [bool],
    }
    DeleteRangeResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 deleted: i64 = [int64],
        3 prev_kvs: Vec<KeyValue> = [message, repeated],
    }
    RequestOp {
        1 request_range: Option<RangeRequest> = [message, optional],
        2 request_put: Option<PutRequest> = [message, optional],
        3 request_delete_range: Option<DeleteRangeRequest> = [message, optional],
        4 request_txn: Option<TxnRequest> = [message, optional],
    }
    ResponseOp {
        1 response_range: Option<RangeResponse> = [message, optional],
        2 response_put: Option<PutResponse> = [message, optional],
        3 response_delete_range: Option<DeleteRangeResponse> = [message, optional],
        4 response_txn: Option<TxnResponse> = [message, optional],
    }
    Compare {
        1 result: i32 = [int32] in RELATIONS,
        2 target: i32 = [int32] in COMPARE_TARGETS,
        3 key: Bytes = [bytes = "bytes"],
        4 version: i64 = [int64],
        5 create_revision: i64 = [int64],
        6 mod_revision: i64 = [int64],
        7 value: Bytes = [bytes = "bytes"],
        8 lease: i64 = [int64],
        64 range_end: Bytes = [bytes = "bytes"],
    }
    TxnRequest {
        1 compare: Vec<Compare> = [message, repeated],
        2 success: Vec<RequestOp> = [message, repeated],
        3 failure: Vec<RequestOp> = [message, repeated],
    }
    TxnResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 succeeded: bool = [bool],
        3 responses: Vec<ResponseOp> = [message, repeated],
    }
    RevisionRequest {
        1 revision: i64 = [int64],
    }
    WatchRequest {
        1 create_request: Option<WatchCreateRequest> = [message, optional],
        2 cancel_request: Option<WatchCancelRequest> = [message, optional],
        3 progress_request: Option<Empty> = [message, optional],
    }
    WatchCreateRequest {
        1 key: Bytes = [bytes = "bytes"],
        2 range_end: Bytes = [bytes = "bytes"],
        3 start_revision: i64 = [int64],
        4 progress_notify: bool = [bool],
        5 filters: Vec<i32> = [int32, repeated] in FILTERS,
        6 prev_kv: bool = [bool],
        7 watch_id: i64 = [int64],
        8 fragment: bool = [bool],
    }
    WatchCancelRequest {
        1 watch_id: i64 = [int64],
    }
    WatchResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 watch_id: i64 = [int64],
        3 created: bool = [bool],
        4 canceled: bool = [bool],
        5 compact_revision: i64 = [int64],
        6 cancel_reason: String = [string],
        7 fragment: bool = [bool],
        11 events: Vec<Event> = [message, repeated],
    }
    LeaseGrantRequest {
        1 ttl as "TTL": i64 = [int64],
        2 id as "ID": i64 = [int64],
    }
    LeaseResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 id as "ID": i64 = [int64],
        3 ttl as "TTL": i64 = [int64],
    }
    LeaseId {
        1 id as "ID": i64 = [int64],
    }
    LeaseTimeToLiveRequest {
        1 id as "ID": i64 = [int64],
        2 keys: bool = [bool],
    }
    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 id as "ID": i64 = [int64],
        3 ttl as "TTL": i64 = [int64],
        4 granted_ttl as "grantedTTL": i64 = [int64],
        5 keys: Vec<Bytes> = [bytes = "bytes", repeated],
    }
    LeaseLeasesResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 leases: Vec<LeaseId> = [message, repeated],
    }
    Member {
        1 id as "ID": u64 = [uint64],
        2 name: String = [string],
        3 peer_urls as "peerURLs": Vec<String> = [string, repeated],
        4 client_urls as "clientURLs": Vec<String> = [string, repeated],
        5 is_learner as "isLearner": bool = [bool],
    }
    MemberAddRequest {
        1 peer_urls as "peerURLs": Vec<String> = [string, repeated],
        2 is_learner as "isLearner": bool = [bool],
    }
    MemberAddResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 member: Option<Member> = [message, optional],
        3 members: Vec<Member> = [message, repeated],
    }
    MemberRequest {
        1 id as "ID": u64 = [uint64],
        2 peer_urls as "peerURLs": Vec<String> = [string, repeated],
    }
    MemberListRequest {
        1 linearizable: bool = [bool],
    }
    MemberListResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 members: Vec<Member> = [message, repeated],
    }
    StatusResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 version: String = [string],
        3 db_size as "dbSize": i64 = [int64],
        4 leader: u64 = [uint64],
        5 raft_index as "raftIndex": u64 = [uint64],
        6 raft_term as "raftTerm": u64 = [uint64],
        7 raft_applied_index as "raftAppliedIndex": u64 = [uint64],
        8 errors: Vec<String> = [string, repeated],
        9 db_size_in_use as "dbSizeInUse": i64 = [int64],
        10 is_learner as "isLearner": bool = [bool],
    }
    AlarmRequest {
        1 action: i32 = [int32] in ALARM_ACTIONS,
        2 member_id as "memberID": u64 = [uint64],
        3 alarm: i32 = [int32] in ALARMS,
    }
    AlarmMember {
        1 member_id as "memberID": u64 = [uint64],
        2 alarm: i32 = [int32] in ALARMS,
    }
    AlarmResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 alarms: Vec<AlarmMember> = [message, repeated],
    }
    HashKvResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 hash: u32 = [uint32],
        3 compact_revision: i64 = [int64],
    }
    SnapshotResponse {
        2 remaining_bytes: u64 = [uint64],
        3 blob: Bytes = [bytes = "bytes"],
    }
    MoveLeaderRequest {
        1 target_id as "targetID": u64 = [uint64],
    }
    AuthenticateRequest {
        1 name: String = [string],
        2 password: String = [string],
    }
    AuthenticateResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 token: String = [string],
    }
    AuthStatusResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 enabled: bool = [bool],
        3 auth_revision as "authRevision": u64 = [uint64],
    }
    UserOptions {
        1 no_password: bool = [bool],
    }
    UserAddRequest {
        1 name: String = [string],
        2 password: String = [string],
        3 options: Option<UserOptions> = [message, optional],
        4 hashed_password as "hashedPassword": String = [string],
    }
    ChangePasswordRequest {
        1 name: String = [string],
        2 password: String = [string],
        3 hashed_password as "hashedPassword": String = [string],
    }
    NameRequest {
        1 name: String = [string],
    }
    RoleRequest {
        1 role: String = [string],
    }
    GrantRoleRequest {
        1 user: String = [string],
        2 role: String = [string],
    }
    RevokeRoleRequest {
        1 name: String = [string],
        2 role: String = [string],
    }
    KeyPermission {
        1 mode as "permType": i32 = [int32] in MODES,
        2 key: Bytes = [bytes = "bytes"],
        3 range_end: Bytes = [bytes = "bytes"],
    }
    GrantPermissionRequest {
        1 name: String = [string],
        2 perm: Option<KeyPermission> = [message, optional],
    }
    RevokePermissionRequest {
        1 role: String = [string],
        2 key: Bytes = [bytes = "bytes"],
        3 range_end: Bytes = [bytes = "bytes"],
    }
    UsersResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 users: Vec<String> = [string, repeated],
    }
    RolesResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 roles: Vec<String> = [string, repeated],
    }
    RoleResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 perm: Vec<KeyPermission> = [message, repeated],
    }
    CampaignRequest {
        1 name: Bytes = [bytes = "bytes"],
        2 lease: i64 = [int64],
        3 value: Bytes = [bytes = "bytes"],
    }
    LockResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 key: Bytes = [bytes = "bytes"],
    }
    UnlockRequest {
        1 key: Bytes = [bytes = "bytes"],
    }
    LeaderKey {
        1 name: Bytes = [bytes = "bytes"],
        2 key: Bytes = [bytes = "bytes"],
        3 rev: i64 = [int64],
        4 lease: i64 = [int64],
    }
    CampaignResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 leader: Option<LeaderKey> = [message, optional],
    }
    ProclaimRequest {
        1 leader: Option<LeaderKey> = [message, optional],
        2 value: Bytes = [bytes = "bytes"],
    }
    HealthRequest {
        1 service: String = [string],
    }
    HealthResponse {
        1 status: i32 = [int32],
    }
    LeaderRequest {
        1 name: Bytes = [bytes = "bytes"],
    }
    LeaderResponse {
        1 header: Option<ResponseHeader> = [message, optional],
        2 kv: Option<KeyValue> = [message, optional],
    }
}
