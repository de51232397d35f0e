//! `quorate mirror renew`

use quorate_core::mirror::{Command, Mirror as Machine};

use super::hosting::mirroring;
use super::leases::{RESPONSE_TIMEOUT, WhichMirror, leases, no_response, resolve_mirror};
use crate::declaration::prelude::*;
use crate::mirror::sides;
use crate::protocol::mirror::SideDoc;

pub(super) const DECLARATION: Declaration = declare::<Renew>()
    .commands(&[sends::<Renew>("mirror renew", &["quorate mirror renew"])])
    .routes(&[post("/v1/mirrors/renew", "renewMirrors", Permission::Owner)
        .summary("Renew this store's leases now")
        .lists(|it| Ok(Renew { mirror: it.body::<WhichMirror>()?.mirror }.into()))
        .accepts(of::<WhichMirror>)]);

/// Renew this store's lease now, on one mirror or all
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Renew {
    /// The mirror's id or id prefix [default: all mirrors]
    #[arg(value_name = "MIRROR")]
    mirror: Option<String>,
}

impl Operation for Renew {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "renew";
    type Reply = SideDoc;

    fn properties(&self) -> Properties<'_> {
        change()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SideDoc>) -> Result<(), Failure> {
        let mirror = mirroring(context.handles)?;
        let named = resolve_mirror(mirror, self.mirror.as_deref()).await?;

        mirror.command(Command::Renew(named)).await?;
        let answered = mirror.until(RESPONSE_TIMEOUT, move |machine| {
            leases(machine, named).all(|side| !side.linked || !side.is_asked()).then_some(())
        });
        if answered.await?.is_none() {
            return Err(no_response());
        }

        let refusal = move |machine: &Machine| {
            leases(machine, named).find_map(|it| Some((it.using.mirror, it.refusal?)))
        };
        if let Some((id, why)) = mirror.look(refusal).await? {
            return Err(Failure::refused(format!("{}: {why}", id.short())));
        }

        for side in sides(context.handles, mirror, named).await? {
            replies.send(side).await?;
        }
        Ok(())
    }
}
