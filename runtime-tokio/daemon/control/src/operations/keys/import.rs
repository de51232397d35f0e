//! Imports keys that are given as JSON.

use std::ops::Not;

use crate::declaration::prelude::*;
use crate::import::{ImportOptions, import_rows};
use crate::protocol::{ImportedDoc, ValueDoc};

pub(super) const DECLARATION: Declaration =
    declare::<Import>().routes(&[post("/v1/stores/main/import", "importKeys", Permission::Owner)
        .summary("Import keys, skipping those that already have their value")
        .sends(from_body)
        .accepts(of::<ImportBody>)
        .cli(&["import"])]);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Import {
    items: Vec<(Blob, ValueDoc)>,
    /// Whether to report what would be imported without writing it.
    #[serde(default, skip_serializing_if = "Not::not")]
    dry_run: bool,
    /// Whether to continue after an item is refused.
    #[serde(default, skip_serializing_if = "Not::not")]
    keep_going: bool,
}

impl Operation for Import {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "import";
    type Reply = ImportedDoc;

    fn properties(&self) -> Properties<'_> {
        if self.dry_run { read() } else { store_write() }
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ImportedDoc>,
    ) -> Result<(), Failure> {
        let Import { items, dry_run, keep_going } = self;
        let rows = items.into_iter().map(|(key, value)| (key.0.into(), value.into())).collect();
        import_rows(context.handles, rows, ImportOptions { dry_run, keep_going }, replies).await
    }
}

/// Keys to import. Unlike a batch, an import is not atomic.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Import")]
struct ImportBody {
    items: Vec<ImportItem>,
    #[serde(default)]
    dry_run: bool,
    /// Continue after an item is refused.
    #[serde(default)]
    keep_going: bool,
}

/// A key with a value: bytes, a counter or a set.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ImportItem {
    key: Blob,
    value: ValueDoc,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let ImportBody { items, dry_run, keep_going } = input.body()?;
    let items = items.into_iter().map(|item| (item.key, item.value)).collect();
    Ok(Import { items, dry_run, keep_going }.into())
}
