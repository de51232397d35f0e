//! etcd's errors. Clients match their texts as well as their codes.

use quorate_control::access::budget::Exhausted;
use quorate_control::protocol::{Code, Failure};
use quorate_runtime_tokio::node::cluster::{ClusterError, Error, KvError, Refusal, kv};
use tonic::Status;

pub(crate) fn empty_key() -> Status {
    Status::invalid_argument("etcdserver: key is not provided")
}

pub(crate) fn key_not_found() -> Status {
    Status::invalid_argument("etcdserver: key not found")
}

pub(crate) fn too_large() -> Status {
    Status::invalid_argument("etcdserver: request is too large")
}

pub(crate) fn permission_denied() -> Status {
    Status::permission_denied("etcdserver: permission denied")
}

/// Nothing has been done, and etcd's clients know that they may retry.
pub(crate) fn too_many_requests() -> Status {
    Status::resource_exhausted("etcdserver: too many requests")
}

pub(crate) fn overloaded(_: Exhausted) -> Status {
    too_many_requests()
}

pub(crate) fn login_failed() -> Status {
    Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password")
}

pub(crate) fn unimplemented(path: &str) -> Status {
    let name: String = path.chars().take(100).collect();
    let instead = if name.contains("/v2") { ": use the v3 API" } else { "" };
    Status::unimplemented(format!("quorate: {name} is not implemented{instead}"))
}

/// Returns the form of an error for the audit log and the command line.
pub(crate) fn failure(status: &Status) -> Failure {
    let failure = |code| Failure::new(code, status.message());
    match status.code() {
        tonic::Code::Unavailable => Failure { unanswered: true, ..failure(Code::Unreachable) },
        tonic::Code::NotFound => failure(Code::NotFound),
        _ => failure(Code::Refused),
    }
}

/// With this code, clients resume a watch, and repeat a read but not a write.
pub(crate) fn response_dropped(exhausted: Exhausted) -> Status {
    Status::unavailable(format!("quorate: the call ran, but its response was dropped: {exhausted}"))
}

pub(crate) fn lease_not_found() -> Status {
    Status::not_found("etcdserver: requested lease not found")
}

pub(crate) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

pub(crate) fn stopped() -> Status {
    Status::unavailable("etcdserver: server stopped")
}

/// Returns whether an error says that a lease does not exist.
pub(crate) fn is_unknown_lease(error: &ClusterError) -> bool {
    *error == Error::Refused(Refusal::UnknownLease).into()
}

pub(crate) fn status(error: impl Into<KvError>) -> Status {
    match error.into() {
        KvError::Refused(kv::Error::Refused(refusal))
        | KvError::Cluster(ClusterError::Refused(Error::Refused(refusal))) => of_refusal(refusal),
        KvError::Refused(kv::Error::Compacted { .. }) => {
            Status::out_of_range("etcdserver: mvcc: required revision has been compacted")
        }
        KvError::Refused(kv::Error::FutureRevision { .. }) => {
            Status::out_of_range("etcdserver: mvcc: required revision is a future revision")
        }
        KvError::Refused(kv::Error::KeyNotFound) => key_not_found(),
        KvError::Refused(kv::Error::Reserved) => permission_denied(),
        KvError::Refused(kv::Error::LeaseExists) => {
            Status::failed_precondition("etcdserver: lease already exists")
        }
        KvError::Cluster(error) => of_cluster(&error),
        error => Status::invalid_argument(format!("quorate: {error}")),
    }
}

fn of_refusal(refusal: Refusal) -> Status {
    match refusal {
        Refusal::UnknownLease => lease_not_found(),
        Refusal::BadValue => too_large(),
        Refusal::BadTtl => Status::out_of_range("etcdserver: too large lease TTL"),
        Refusal::TooManyOps => {
            Status::invalid_argument("etcdserver: too many operations in txn request")
        }
        Refusal::DuplicateKey => {
            Status::invalid_argument("etcdserver: duplicate key given in txn request")
        }
        Refusal::Full => Status::resource_exhausted("etcdserver: mvcc: database space exceeded"),
        Refusal::TooManyLeases | Refusal::TooManyPerLease => {
            Status::resource_exhausted(format!("quorate: {refusal}"))
        }
        Refusal::Undecodable => Status::failed_precondition(
            "quorate: etcd clients need feature level 3, which the cluster reaches once every member \
             is upgraded and running",
        ),
        _ => Status::invalid_argument(format!("quorate: {refusal}")),
    }
}

/// With the code `Unavailable`, clients repeat a read on another member, but not a write.
fn of_cluster(error: &ClusterError) -> Status {
    match error {
        ClusterError::Refused(Error::Unavailable(reach)) if reach.leader.is_none() => no_leader(),
        ClusterError::Refused(Error::Unavailable(_) | Error::Unknown(_))
        | ClusterError::TimedOut => Status::unavailable("etcdserver: request timed out"),
        ClusterError::Refused(Error::Busy) => too_many_requests(),
        ClusterError::Refused(Error::TooLarge) => too_large(),
        ClusterError::Refused(Error::NoCluster) => Status::failed_precondition(
            "quorate: this node is in no cluster: see `quorate doctor`, or for a new installation run `quorate cluster init`",
        ),
        ClusterError::Refused(Error::WrongSeat(_)) => Status::unavailable(
            "quorate: this node is a witness or has no data yet: use another member",
        ),
        ClusterError::Stopped => stopped(),
        error => Status::unavailable(format!("quorate: {error}")),
    }
}
