//! The operator's answer about backups, which every node can read. The credentials and the key are a
//! secret, which changes in the same transaction.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use quorate_apps::record::encode;
use quorate_apps::values::Span;
use quorate_cluster::client::{ClusterError, Connection};
use quorate_cluster::cluster::{Read, Request};
use quorate_cluster::registry::{Command, Compare, Op, Relation, Reply, Subject};
use quorate_secrets::Sealed;
use serde::{Deserialize, Serialize};

use crate::keys::Keys;
use crate::secrets;

/// The prefix of all keys about the cluster's backups. They describe one mesh, and mean nothing in another.
pub const PREFIX: &str = ".quorate/backups/";
const KEY: &str = ".quorate/backups/plan";
/// How long old backups are kept by default.
pub const DEFAULT_KEEP: Span = Span(30 * 86_400_000);

/// Where a mesh's backups go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The mesh that has decided. A restored copy must not write to the location unasked.
    pub mesh: String,
    /// Absent if the operator wants no backups.
    pub location: Option<String>,
    /// When the location was chosen, in Unix milliseconds. Reports about another one have another time.
    pub since_ms: u64,
}

impl Plan {
    /// Returns the plan that follows `earlier`. What is known about an unchanged location stays valid.
    #[must_use]
    pub fn after(
        earlier: Option<Plan>,
        mesh: String,
        location: Option<String>,
        now_ms: u64,
    ) -> Plan {
        let same = earlier.filter(|it| it.mesh == mesh && it.location == location);
        same.unwrap_or(Plan { mesh, location, since_ms: now_ms })
    }
}

/// Reads the plan, which may be that of another mesh.
pub async fn load(cluster: &impl Connection, read: Read) -> Result<Option<Plan>, ClusterError> {
    let (_, item) = cluster.get_key(KEY, read).await?;
    item.map(|it| serde_json::from_slice(&it.value)).transpose().map_err(|_| ClusterError::BadReply)
}

/// Returns the revision at which the plan was last written, or zero.
pub async fn revision(cluster: &impl Connection) -> Result<u64, ClusterError> {
    Ok(cluster.get_key(KEY, Read::Linearizable).await?.1.map_or(0, |it| it.mod_revision))
}

/// Writes the plan, and writes or deletes the secret. Returns `false` if the plan is no longer at
/// `revision`: of two operators, each with a new key, only one may be told that theirs is in use.
pub async fn replace(
    cluster: &impl Connection,
    plan: &Plan,
    secret: Option<&Sealed>,
    revision: u64,
) -> Result<bool, ClusterError> {
    let key = secrets::key(secrets::BACKUPS).into();
    let then = vec![
        Op::Put { key: KEY.into(), value: encode(plan).into(), lease: None },
        match secret {
            Some(sealed) => Op::Put { key, value: sealed.encode().into(), lease: None },
            None => Op::Delete { key },
        },
    ];
    let subject = Subject::ModRevision(revision);
    let compare = vec![Compare { key: KEY.into(), subject, relation: Relation::Equal }];

    let txn = Command::Txn { compare, then, otherwise: Vec::new(), fence: None };
    Ok(matches!(cluster.request(Request::Change(txn)).await?, Reply::Txn { held: true, .. }))
}
