//! Enables etcd's authentication for an import. It is recorded in the registry, so it holds for every
//! member's listener, whatever its settings are.

use quorate_core::registry::Level;
use quorate_etcd_admin::Record;
use quorate_etcd_admin::users::{User, Users};
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read, WriteOptions};

use crate::protocol::Failure;
use crate::protocol::cluster::Answer;

/// `password_hash` is that of the user `root`.
pub(super) async fn require(
    cluster: &Cluster,
    password_hash: String,
    failed: impl Fn(ClusterError) -> Failure,
) -> Result<Answer, Failure> {
    let (_, item) = cluster.get(Users::KEY, Read::Linearizable).await.map_err(&failed)?;
    if cluster.levels().await.map_err(&failed)?.cluster < Level::V4.number() {
        let message = "etcd's logins need feature level 4, which the cluster reaches once every \
                       member is upgraded and running";
        return Err(Failure::refused(message));
    }

    let revision = item.as_ref().map_or(0, |item| item.mod_revision);
    let users = item.map_or_else(|| Some(Users::default()), |item| Users::decode(&item.value));
    let mut users = users.ok_or_else(|| {
        Failure::refused("a newer version has written etcd's users: upgrade this node")
    })?;
    users.require_logins(User::new(Some(password_hash), secret()));

    let options = WriteOptions { previous: Some(revision), ..WriteOptions::default() };
    cluster.put(Users::KEY, users.encode(), options).await.map_err(&failed)?;
    Ok(Answer::Done { revision })
}
