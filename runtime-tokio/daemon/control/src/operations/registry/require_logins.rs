//! Enables etcd's authentication for an import. It is recorded in the registry, so it holds for every
//! member's listener, whatever its settings are.

use quorate_core::registry::Level;
use quorate_etcd_admin::Record;
use quorate_etcd_admin::users::{User, Users};
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::cluster::{Read, WriteOptions};

use super::replies::DoneDoc;
use crate::cluster::Call;
use crate::cluster::external::NO_IMPORTS;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<RequireLogins>();

/// Makes etcd clients log in, and adds the user `root` with this bcrypt hash. Does nothing if
/// they must log in already.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequireLogins {
    pub password_hash: String,
}

impl Operation for RequireLogins {
    const FAMILY: Family = Family::Cluster;
    const NAME: &str = "require_logins";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .pipelined()
            .on_own_registry(NO_IMPORTS)
            .audited("enable etcd authentication", "for an import")
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let call = Call::new(context);
        let (cluster, failed) = (&call.cluster, |error| call.failed(&error));
        let (_, item) = cluster.get(Users::KEY, Read::Linearizable).await.map_err(failed)?;
        if cluster.levels().await.map_err(failed)?.cluster < Level::V4.number() {
            let message = "etcd's logins need feature level 4, which the cluster reaches once every \
                           member is upgraded and running";
            return Err(Failure::refused(message));
        }

        let revision = item.as_ref().map_or(0, |item| item.mod_revision);
        let users = item.map_or_else(|| Some(Users::default()), |item| Users::decode(&item.value));
        let mut users = users.ok_or_else(|| {
            Failure::refused("a newer version has written etcd's users: upgrade this node")
        })?;
        users.require_logins(User::new(Some(self.password_hash), secret()));

        let options = WriteOptions { previous: Some(revision), ..WriteOptions::default() };
        cluster.put(Users::KEY, users.encode(), options).await.map_err(failed)?;
        replies.send(DoneDoc { revision }).await
    }
}
