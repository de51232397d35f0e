//! `quorate import`, which sends its rows in binary pages.

use std::ops::Not;

use bytes::Bytes;
use quorate_bulk::page;

use crate::declaration::prelude::*;
use crate::import::{ImportOptions, import_rows};
use crate::protocol::ImportedDoc;

pub(super) const DECLARATION: Declaration = declare::<ImportPage>();

/// Imports a [page](quorate_bulk::page) of rows, which follows this request and is `bytes` long.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImportPage {
    pub bytes: usize,
    #[serde(skip)]
    pub page: Bytes,
    /// Whether to report what would be imported without writing it.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub dry_run: bool,
    /// Whether to continue after an item is refused.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub keep_going: bool,
}

impl Operation for ImportPage {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "import_page";
    type Reply = ImportedDoc;

    fn properties(&self) -> Properties<'_> {
        if self.dry_run { read() } else { store_write() }
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ImportedDoc>,
    ) -> Result<(), Failure> {
        let ImportPage { page, dry_run, keep_going, .. } = self;
        let invalid = || Failure::usage("the import data is not a valid page of rows");
        let rows = page::read(page).ok_or_else(invalid)?;
        import_rows(context.handles, rows, ImportOptions { dry_run, keep_going }, replies).await
    }

    fn payload(&mut self) -> Option<(usize, &mut Bytes)> {
        Some((self.bytes, &mut self.page))
    }
}
