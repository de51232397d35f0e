//! `quorate rollback`

use quorate_core::apps::values::Name;

use super::rollback_to::{RollbackTo, roll_back};
use crate::app::Apps;
use crate::boxed::boxed;
use crate::declaration::prelude::*;
use crate::protocol::app::DoneDoc;

pub(super) const DECLARATION: Declaration = declare::<Rollback>().routes(&[post(
    "/v1/apps/{name}/rollback",
    "rollBackApp",
    Permission::Owner,
)
.summary("Return an application to the last other version that was ready")
.sends(from_query)
.query(&[("number", "Return to the version of this deploy instead")])
.cli(&["app rollback"])]);

/// Restores the last other version that was ready.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rollback {
    pub name: Name,
}

impl Operation for Rollback {
    const FAMILY: Family = Family::App;
    const NAME: &str = "rollback";
    type Reply = DoneDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("roll back application", self.name.as_str())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<DoneDoc>) -> Result<(), Failure> {
        let apps = &Apps::new(context);
        replies.send(boxed(|| roll_back(apps, &self.name, None)).await?).await
    }
}

#[derive(Deserialize)]
struct RollbackQuery {
    number: Option<u64>,
}

fn from_query(input: Input) -> Result<Request, Failure> {
    let name = input.segment()?;
    Ok(match input.query::<RollbackQuery>()?.number {
        Some(number) => RollbackTo { name, number }.into(),
        None => Rollback { name }.into(),
    })
}
