//! `quorate gc plan`

use std::io;

use quorate_core::mirror::collection::Going;
use quorate_runtime_tokio::mirror::Mirror;
use quorate_units::parse_size;

use super::hosting::{mirroring, with_accounting};
use crate::client::text::{short, size};
use crate::declaration::prelude::*;
use crate::declaration::route::Described;
use crate::protocol::mirror::EvictionReason;

pub(super) const DECLARATION: Declaration = declare::<Plan>()
    .commands(&[sends::<Plan>("gc plan", &["quorate gc plan --until 10GB"])])
    .routes(&[get("/v1/mirror/collection", "planCollection", Permission::ReadAll)
        .summary("List the stores that garbage collection would evict")
        .lists_in("items", |it| {
            Ok(Plan { low_bytes: it.query::<CollectQuery>()?.until_bytes }.into())
        })
        .query(UNTIL)]);

/// Show which stores this mirror would evict, why, and how much space that frees
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Plan {
    /// Evict until at most this much is stored [default: 80% of the quota]
    #[arg(long = "until", value_name = "SIZE", value_parser = parse_size)]
    low_bytes: Option<u64>,
}

impl Operation for Plan {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "plan";
    type Reply = GoingDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<GoingDoc>) -> Result<(), Failure> {
        let mirror = mirroring(context.handles)?;
        let low_bytes = low_watermark(mirror, self.low_bytes).await?;
        for going in plan(mirror, low_bytes).await? {
            replies.send(going).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Perhaps("nothing to evict")
    }
}

pub(super) async fn low_watermark(mirror: &Mirror, low_bytes: Option<u64>) -> Result<u64, Failure> {
    with_accounting(mirror, move |_, accounting| {
        low_bytes.unwrap_or(accounting.terms().low_bytes())
    })
    .await
}

/// Returns the evictions that bring the usage down to `low_bytes`.
pub(super) async fn plan(mirror: &Mirror, low_bytes: u64) -> Result<Vec<GoingDoc>, Failure> {
    let plan = with_accounting(mirror, move |_, accounting| accounting.plan(low_bytes)).await?;
    let doc = |going: Going| GoingDoc {
        store: going.store.to_string(),
        owner: going.owner.map(|owner| owner.to_string()),
        reason: going.reason.into(),
        frees_bytes: going.frees_bytes,
    };
    Ok(plan.into_iter().map(doc).collect())
}

/// A planned eviction.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct GoingDoc {
    store: String,
    owner: Option<String>,
    reason: EvictionReason,
    frees_bytes: u64,
}

impl Document for GoingDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "going");
}

impl Show for GoingDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let owner = self.owner.as_deref().map_or("-", short);
        let (store, frees) = (short(&self.store), size(self.frees_bytes));
        let rest = format!("  frees {frees:<10} {}", self.reason);
        out.row(&[(store, 0), ("  ", 0), (owner, 10)], &rest)
    }
}

/// The query that sets the target usage, in bytes, of a garbage collection.
#[derive(Debug, Deserialize)]
pub struct CollectQuery {
    pub until_bytes: Option<u64>,
}

/// The description of [`CollectQuery`].
pub const UNTIL: Described =
    &[("until_bytes", "Evict stores until at most this many bytes remain in use")];
