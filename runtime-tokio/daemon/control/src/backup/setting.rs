//! The cluster's backup setting, and the places at its location.
//!
//! ```text
//! LOCATION/cluster/    everything but the applications' data
//! LOCATION/apps/NAME/  the snapshots and increments of one application
//! ```

use std::fmt;

use quorate_app_host::secrets::{self, Secrets};
use quorate_backup::{Credentials, Location, Passphrase, Repository};
use quorate_core::apps::values::{Name, Span};
use quorate_core::procedures::backup::plan::{self, DEFAULT_KEEP, Plan};
use quorate_core::procedures::secrets::BACKUPS;
use quorate_runtime_tokio::node::cluster::Read;
use quorate_secrets::Sealed;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::support::{cluster_failure, failure, refused};
use crate::date::now_ms;
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::protocol::Failure;

/// The directory of the applications' repositories.
pub(super) const APPS: &str = "apps";
/// The repository with everything else.
pub(super) const CLUSTER: &str = "cluster";

/// Returns the repository at `root` that has everything but the applications' data.
#[must_use]
pub fn cluster_place(root: &Location) -> Location {
    root.join(CLUSTER)
}

/// Returns the repository at `root` that has the data of the application `name`.
#[must_use]
pub fn app_place(root: &Location, name: &Name) -> Location {
    root.join(APPS).join(name.as_str())
}

/// A recovery key, or the passphrase that serves as one. It is never logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct KeyText(pub String);

impl fmt::Debug for KeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

/// The value of the secret [`BACKUPS`], as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupSetting")]
pub struct Setting {
    /// `s3://BUCKET/PREFIX`, or the absolute path of a folder that all nodes share.
    pub location: String,
    /// Those of a bucket.
    pub credentials: Option<Credentials>,
    pub key: KeyText,
    /// How long old backups are kept.
    pub keep: Span,
}

impl Setting {
    /// Creates a setting with the default retention. A bucket gets this process's credentials.
    pub fn from_environment(location: &Location, key: KeyText) -> Result<Setting, Failure> {
        let is_bucket = matches!(location, Location::Bucket { .. });
        let credentials = is_bucket.then(Credentials::from_environment).transpose();
        let credentials = credentials.map_err(failure)?;
        Ok(Setting { location: location.to_string(), credentials, key, keep: DEFAULT_KEEP })
    }

    /// Returns the location with its credentials. It does not touch a folder, which may hang.
    pub fn root(&self) -> Result<Location, Failure> {
        if self.location.starts_with('/') {
            return Ok(Location::Folder(self.location.clone().into()));
        }
        match (Location::parse(self.location.as_ref()).map_err(failure)?, &self.credentials) {
            (bucket @ Location::Bucket { .. }, Some(credentials)) => {
                Ok(bucket.with_credentials(Some(credentials.clone())))
            }
            _ => Err(Failure::usage(
                "the cluster's backups need a bucket with its credentials, or the absolute path of a folder",
            )),
        }
    }

    pub fn passphrase(&self) -> Result<Passphrase, Failure> {
        Passphrase::new(self.key.0.as_bytes()).map_err(failure)
    }

    /// Opens the repository with everything but the applications' data.
    pub async fn open_cluster(&self) -> Result<Repository, Failure> {
        let place = cluster_place(&self.root()?);
        Repository::open(&place, Some(self.passphrase()?)).await.map_err(failure)
    }

    /// Opens the repository with the data of the application `name`.
    pub async fn open_app(&self, name: &Name) -> Result<Repository, Failure> {
        let place = app_place(&self.root()?, name);
        Repository::open(&place, Some(self.passphrase()?)).await.map_err(failure)
    }
}

/// Returns the id of this node's mesh, as backups record it.
pub(crate) async fn mesh(handles: &NodeHandles) -> Result<String, Failure> {
    let founding = handles.node.quick_status().await.map_err(node_failure)?.founding;
    Ok(founding.map_or_default(|it| it.store().to_string()))
}

/// Returns the operator's answer about backups, if this mesh has one.
pub(crate) async fn plan(handles: &NodeHandles, read: Read) -> Result<Option<Plan>, Failure> {
    let found = plan::load(&handles.node.cluster(), read).await;
    let Some(found) = found.map_err(|error| cluster_failure(handles, &error))? else {
        return Ok(None);
    };
    Ok((found.mesh == mesh(handles).await?).then_some(found))
}

/// Returns the setting from this node's replica of the registry, or `None` while backups are off.
/// A setting that a restore has brought from another mesh counts only after [`store`].
pub async fn current(handles: &NodeHandles) -> Result<Option<Setting>, Failure> {
    Ok(with_plan(handles, Read::Local).await?.map(|(_, setting)| setting))
}

/// Returns the setting and its plan. Fails if this node cannot read the secret.
pub(crate) async fn with_plan(
    handles: &NodeHandles,
    read: Read,
) -> Result<Option<(Plan, Setting)>, Failure> {
    let Some(plan) = plan(handles, read).await?.filter(|it| it.location.is_some()) else {
        return Ok(None);
    };
    let found = handles.node.cluster().get(secrets::key(BACKUPS), read).await;
    let (_, item) = found.map_err(|error| cluster_failure(handles, &error))?;

    let sealed = item.and_then(|it| Sealed::decode(&it.value));
    let value = sealed.and_then(|it| it.open(BACKUPS, &handles.node.identity()));
    let setting = value.and_then(|it| serde_json::from_slice::<Setting>(it.expose()).ok());
    match setting.filter(|it| plan.location.as_ref() == Some(&it.location)) {
        Some(setting) => Ok(Some((plan, setting))),
        None => Err(refused(
            "this node cannot read the backup setting: use a node that runs applications, or run \
             `quorate backup enable LOCATION --passphrase-file FILE`",
        )),
    }
}

/// Turns this mesh's backups on, in place of any earlier setting. It does not test the location.
pub async fn store(handles: &NodeHandles, setting: &Setting) -> Result<(), Failure> {
    let revision = plan::revision(&handles.node.cluster()).await;
    store_at(handles, setting, revision.map_err(|error| cluster_failure(handles, &error))?).await
}

/// Like [`store`], but fails if the plan was changed after its `revision`.
pub(crate) async fn store_at(
    handles: &NodeHandles,
    setting: &Setting,
    revision: u64,
) -> Result<(), Failure> {
    let failed = |error| cluster_failure(handles, &error);
    let secrets = Secrets::new(&handles.node);
    let known = secrets.load(Read::Linearizable).await.map_err(failed)?;
    let value = serde_json::to_vec(setting).expect("a setting is serializable").into();
    let sealed = secrets.seal(BACKUPS, &value, &known).await;
    let sealed = sealed.map_err(|error| refused(error.to_string()))?;

    let earlier = plan(handles, Read::Linearizable).await?;
    let location = Some(setting.location.clone());
    let next = Plan::after(earlier, mesh(handles).await?, location, now_ms());
    replace(handles, &next, Some(&sealed), revision).await
}

/// Records that the operator wants no backups, and deletes the setting.
pub(crate) async fn decline(handles: &NodeHandles) -> Result<(), Failure> {
    let revision = plan::revision(&handles.node.cluster()).await;
    let revision = revision.map_err(|error| cluster_failure(handles, &error))?;
    let next = Plan::after(None, mesh(handles).await?, None, now_ms());
    replace(handles, &next, None, revision).await
}

async fn replace(
    handles: &NodeHandles,
    next: &Plan,
    secret: Option<&Sealed>,
    revision: u64,
) -> Result<(), Failure> {
    let is_stored = plan::replace(&handles.node.cluster(), next, secret, revision).await;
    if is_stored.map_err(|error| cluster_failure(handles, &error))? {
        return Ok(());
    }
    Err(refused("the backup setting was changed meanwhile: see `quorate backup status`"))
}
