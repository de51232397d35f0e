//! Lets the applications continue with fewer copies, before a node is removed.

use quorate_core::apps::record::{Key, Synced};

use super::Apps;
use crate::protocol::Failure;

impl Apps<'_> {
    pub(super) async fn limit_copies(&self, nodes: u32) -> Result<(), Failure> {
        let view = self.view().await?;
        for (name, app) in view.apps() {
            let databases = || app.definition.database.keys();
            let limit = |set: &mut Option<Synced>| {
                set.iter_mut().for_each(|it| it.limit_copies(nodes));
            };
            for database in databases() {
                let key = Key::Database(name.clone(), database.clone()).text();
                let limited = self.registry.update(&key, limit).await;
                limited.map_err(|error| self.failed(name.as_str(), &error))?;
            }
            if databases().any(|it| view.required_copies(name, it) > nodes) {
                self.done(name, "changed", None).await?;
            }
        }
        Ok(())
    }
}
