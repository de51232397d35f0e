//! An operation's requests to the cluster, and the wording of their errors.

use quorate_core::machine::NodeId;
use quorate_core::registry;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Error, KvError, Query, Read, Request, kv,
};

use super::external::explain;
use crate::declaration::Context;
use crate::protocol::cluster::FenceDoc;
use crate::protocol::{Blob, Code, Failure};
use crate::refusals::failure;

/// The cluster with an operation's timeout, and what that operation's failures mention.
pub(crate) struct Call {
    pub(crate) cluster: Cluster,
    pub(crate) me: NodeId,
    subject: String,
    fence: Option<FenceDoc>,
}

impl Call {
    pub(crate) fn new(Context { handles, timeout }: Context<'_>) -> Call {
        let cluster = handles.node.cluster().with_timeout(timeout);
        Call { cluster, me: handles.node.id(), subject: String::new(), fence: None }
    }

    /// Sets the key or lock name that the operation refers to.
    pub(crate) fn about(self, key: &Blob) -> Call {
        Call { subject: String::from_utf8_lossy(&key.0).into_owned(), ..self }
    }

    /// Sets the fencing condition that a failure mentions. The command needs it too.
    pub(crate) fn fenced(self, fence: Option<&FenceDoc>) -> Call {
        Call { fence: fence.cloned(), ..self }
    }

    pub(crate) async fn request(&self, request: Request) -> Result<registry::Reply, Failure> {
        self.cluster.request(request).await.map_err(|error| self.failed(&error))
    }

    pub(crate) fn change(
        &self,
        command: registry::Command,
    ) -> impl Future<Output = Result<registry::Reply, Failure>> {
        self.request(Request::Change(command))
    }

    pub(crate) fn query(
        &self,
        query: Query,
        read: Read,
    ) -> impl Future<Output = Result<registry::Reply, Failure>> {
        self.request(Request::Query { query, read })
    }

    /// Executes a command that needs feature level 3, and returns its revision.
    pub(crate) async fn execute(&self, command: kv::Command) -> Result<u64, Failure> {
        let done = self.cluster.execute(command).await.map_err(|error| self.kv_failed(error))?;
        Ok(done.revision)
    }

    pub(crate) fn failed(&self, error: &ClusterError) -> Failure {
        explain(&self.cluster, failure(self.me, &self.subject, self.fence.as_ref(), error))
    }

    /// Returns the failure of a request that needs feature level 3.
    pub(crate) fn kv_failed(&self, error: impl Into<KvError>) -> Failure {
        let (me, fence, error) = (self.me, self.fence.as_ref(), error.into());
        let code = match &error {
            KvError::Cluster(ClusterError::Refused(Error::WrongSeat(_))) => {
                return Failure::refused(
                    "this node stores no cluster data: ask a voter or a learner",
                );
            }
            KvError::Cluster(error) => return failure(me, "this node to catch up", fence, error),
            KvError::Refused(kv::Error::Refused(refusal)) => {
                return failure(me, "", fence, &Error::Refused(*refusal).into());
            }
            KvError::Refused(kv::Error::Compacted { oldest }) => {
                return Failure::new(Code::Stale, error.to_string()).with("oldest", *oldest);
            }
            KvError::Refused(kv::Error::FutureRevision { .. } | kv::Error::BadLeaseId) => {
                Code::Usage
            }
            _ => Code::Refused,
        };
        Failure::new(code, error.to_string())
    }

    /// Returns the failure for a key that does not exist.
    pub(crate) fn not_found(&self) -> Failure {
        Failure::not_found(format!("key `{}` not found", self.subject))
    }
}

pub(crate) fn unexpected_reply() -> Failure {
    Failure::failed(ClusterError::BadReply.to_string())
}
