//! Lets the applications continue with fewer copies, before a node is removed.

use quorate_core::apps::record::{Key, Synced};

use crate::app::Apps;
use crate::declaration::prelude::*;
use crate::protocol::app::{DoneDoc, Outcome};

pub(super) const DECLARATION: Declaration = declare::<LimitCopies>();

/// Lets every application continue with as many copies as there will be `nodes`, until more have joined.
/// Names those that needed more.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LimitCopies {
    pub nodes: u32,
}

impl Operation for LimitCopies {
    const FAMILY: Family = Family::App;
    const NAME: &str = "limit_copies";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("limit copies to", &self.nodes.to_string())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let LimitCopies { nodes } = self;
        let apps = Apps::new(context);
        let view = apps.view().await?;
        for (name, app) in view.apps() {
            let databases = || app.definition.database.keys();
            let limit = |set: &mut Option<Synced>| {
                set.iter_mut().for_each(|it| it.limit_copies(nodes));
            };
            for database in databases() {
                let key = Key::Database(name.clone(), database.clone()).text();
                let limited = apps.registry.update(&key, limit).await;
                limited.map_err(|error| apps.failed(name.as_str(), &error))?;
            }
            if databases().any(|it| view.required_copies(name, it) > nodes) {
                replies.send(DoneDoc::new(name, Outcome::Changed, None)).await?;
            }
        }
        Ok(())
    }
}
