//! This node's replicas, as the host of a [restore](quorate_core::procedures::restore).

use std::time::Duration;

use quorate_app_host::{Database, PreparedRestore, Source, StagedRestore};
use quorate_core::apps::values::Name;
use quorate_core::procedures::restore::{Replicas, SwapError, Target};
use tokio::time::Instant;

use crate::protocol::{Code, Failure};

pub(crate) struct LocalReplicas {
    pub(crate) app: Name,
    pub(crate) databases: Vec<Database>,
    /// What the operator has asked for.
    pub(crate) source: Source,
}

impl LocalReplicas {
    fn database(&self, name: &Name) -> &Database {
        self.databases.iter().find(|it| it.name() == name).expect("each target has a replica")
    }

    fn source(&self, target: &Target) -> Source {
        target.at_ms.map_or_else(|| self.source.clone(), Source::Time)
    }
}

impl Replicas for LocalReplicas {
    type Error = Failure;
    type Staged = (Name, StagedRestore);
    type Swap = (Name, PreparedRestore);

    async fn stage(&self, target: &Target) -> Result<Self::Staged, Failure> {
        let staged = self.database(&target.database).stage_restore(self.source(target)).await;
        Ok((target.database.clone(), staged.map_err(|error| Failure::refused(error.to_string()))?))
    }

    fn request(&self, (database, staged): Self::Staged, token: Option<u64>) -> Self::Swap {
        (database, staged.request(token))
    }

    async fn swapped(
        &self,
        (database, swap): Self::Swap,
        timeout_ms: u64,
    ) -> Result<(), SwapError<Failure>> {
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        swap.wait_until(deadline).await.map_err(|why| SwapError {
            error: Failure::refused(format!("`{database}` was not restored: {why}")),
            is_unchanged: why.left_it_unchanged(),
        })
    }

    async fn replicated(&self, database: &Name) -> Result<(), Failure> {
        self.database(database).replicated().await.map_err(|why| {
            let message = format!(
                "`{database}` was restored on this node, but its replicas have not confirmed it: {why}. \
                 A failover may undo the restore: check `quorate app status {}` and the data",
                self.app
            );
            Failure::new(Code::Failed, message)
        })
    }

    async fn replace_offline(&self, target: &Target, timeout_ms: u64) -> Result<(), Failure> {
        let timeout = Duration::from_millis(timeout_ms);
        let restored =
            self.database(&target.database).restore_offline(self.source(target), timeout);
        restored.await.map_err(Failure::refused)
    }
}
