//! `quorate gc run`

use quorate_core::mirror::Command;
use quorate_units::parse_size;

use super::hosting::mirroring;
use super::plan::{GoingDoc, low_watermark, plan};
use crate::declaration::prelude::*;
use crate::protocol::properties::Confirmation;

pub(super) const DECLARATION: Declaration =
    declare::<Collect>().commands(&[sends::<Collect>("gc run", &["quorate gc run --until 10GB"])]);

/// Evict those stores now; they are deleted after the grace period
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Collect {
    /// Evict until at most this much is stored [default: 80% of the quota]
    #[arg(long = "until", value_name = "SIZE", value_parser = parse_size)]
    pub low_bytes: Option<u64>,
}

impl Operation for Collect {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "collect";
    type Reply = GoingDoc;

    fn properties(&self) -> Properties<'_> {
        change()
            .audited("collect mirrored stores", "")
            .confirmed(Confirmation::Question("Delete the stores that `quorate gc plan` shows?"))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<GoingDoc>) -> Result<(), Failure> {
        let mirror = mirroring(context.handles)?;
        let low_bytes = low_watermark(mirror, self.low_bytes).await?;
        let planned = plan(mirror, low_bytes).await?;

        mirror.command(Command::Collect { low_bytes }).await?;
        mirror.look(|_| ()).await?;

        for going in planned {
            replies.send(going).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Perhaps("nothing to evict")
    }
}
