//! The host of the [undo of a release command](quorate_core::procedures::undo).

use quorate_core::apps::definition::release::undo::Stage;
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::procedures::undo::{self, Parts};
use quorate_core::replication::local::Operation;
use quorate_replica_host::databases::errors::DatabaseError;
use quorate_replica_host::databases::pending_restore::{Source, StagedRestore};
use quorate_replica_host::databases::{Database, Databases};
use quorate_runtime_tokio::{Node, task};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::registry::Registry;

/// The open replicas of one application.
pub(crate) struct OpenParts {
    node: Node,
    app: Name,
    databases: Vec<Database>,
}

impl OpenParts {
    pub(crate) fn of(node: &Node, databases: &Databases, app: &Name) -> OpenParts {
        OpenParts { node: node.clone(), app: app.clone(), databases: databases.of(app) }
    }

    fn get(&self, name: &Name) -> &Database {
        self.databases
            .iter()
            .find(|it| it.name() == name)
            .expect("the procedure names open replicas")
    }

    /// Performs an operation of the supervisor. No data is lent to a program while an attempt is open.
    pub(crate) async fn perform(
        &self,
        name: &Name,
        operation: Operation,
    ) -> Result<(), DatabaseError> {
        let OpenParts { node, app, databases } = self;
        let database =
            databases.iter().find(|it| it.name() == name).ok_or(DatabaseError::NoneOpen)?;
        if let Operation::Attach(token) = operation {
            match Box::pin(undo::settle(&Registry::new(node.cluster()), self, app, token)).await? {
                Some(Stage::Kept(why)) => {
                    warn!(%app, %why, "the changes of a failed release command remain");
                }
                Some(_) => info!(%app, "the changes of a failed release command are undone"),
                None => {}
            }
        }
        database.perform(operation).await
    }
}

impl Parts for OpenParts {
    type Error = DatabaseError;
    type Staged = (Name, StagedRestore);

    fn names(&self) -> Vec<Name> {
        self.databases.iter().map(|it| it.name().clone()).collect()
    }

    async fn record_restore_point(&self) -> Result<(), DatabaseError> {
        for database in &self.databases {
            database.record_restore_point().await?;
        }
        Ok(())
    }

    async fn stage(&self, part: &Name, at_ms: u64) -> Result<Self::Staged, String> {
        let staged = self.get(part).stage_restore(Source::Time(at_ms)).await;
        Ok((part.clone(), staged.map_err(|error| error.to_string())?))
    }

    async fn swap(&self, (part, staged): Self::Staged, token: u64) -> Result<(), DatabaseError> {
        let mut swap = staged.request(Some(token));
        // This operation ends by applying the pending restore.
        self.get(&part).perform(Operation::CatchUp).await?;
        Ok(swap.wait().await?)
    }

    async fn replicated(&self, part: &Name) -> Result<(), DatabaseError> {
        self.get(part).replicated().await.map_err(DatabaseError::Operation)
    }
}

/// The tasks that record this standby's restore points, each with the time that identifies its attempt.
#[derive(Debug, Default)]
pub(crate) struct Preparations(SortedMap<Name, (u64, AbortOnDropHandle<()>)>);

impl Preparations {
    /// Runs one for each attempt that waits for this node.
    pub(crate) fn reconcile(&mut self, view: &View, node: &Node, databases: &Databases) {
        let awaiting =
            |app: &Name| Some(view.attempt(app).filter(|it| it.awaits(node.id()))?.began_ms);
        self.0.retain(|app, (began_ms, _)| awaiting(app) == Some(*began_ms));
        for app in view.deployments().releases.keys() {
            let Some(began_ms) = awaiting(app).filter(|_| !self.0.contains_key(app)) else {
                continue;
            };
            let parts = OpenParts::of(node, databases, app);
            let prepare = async move {
                let OpenParts { node, app, .. } = &parts;
                let registry = Registry::new(node.cluster());
                if let Err(error) = undo::prepare(&registry, &parts, app, began_ms).await {
                    info!(%app, %error, "this node could not undo the release command after a failover");
                }
            };
            self.0.insert(app.clone(), (began_ms, AbortOnDropHandle::new(task::spawn(prepare))));
        }
    }
}
