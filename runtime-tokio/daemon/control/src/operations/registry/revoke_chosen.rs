//! Removes the leases of an earlier import, for `quorate reg import --replace`.

use quorate_core::registry;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Error, Query, Read, Refusal, Request, kv,
};

use super::replies::DoneDoc;
use crate::cluster::Call;
use crate::cluster::external::NO_IMPORTS;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<RevokeChosen>();

/// Revokes every lease with a chosen id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RevokeChosen;

impl Operation for RevokeChosen {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "revoke_chosen";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().pipelined().on_own_registry(NO_IMPORTS).audited("revoke imported leases", "")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let call = Call::new(context);
        let done = revoke_chosen(&call.cluster).await;
        replies.send(done.map_err(|error| call.failed(&error))?).await
    }
}

async fn revoke_chosen(cluster: &Cluster) -> Result<DoneDoc, ClusterError> {
    let query = Query::Leases { after: kv::CHOSEN_LEASES, limit: u32::MAX };
    loop {
        let found = cluster
            .request(Request::Query { query: query.clone(), read: Read::Linearizable })
            .await?;
        let registry::Reply::Leases { revision, leases, .. } = found else {
            return Err(ClusterError::BadReply);
        };
        if leases.is_empty() {
            return Ok(DoneDoc { revision });
        }
        for lease in leases {
            match cluster.revoke(lease.lease).await {
                Ok(()) | Err(ClusterError::Refused(Error::Refused(Refusal::UnknownLease))) => {}
                Err(error) => return Err(error),
            }
        }
    }
}
