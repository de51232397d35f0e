//! Packs what a project's services mount from beside its Compose file.

use std::fs::{self, Metadata};
use std::path::Path;

use quorate_app_host::artifact::pack_parts;
use quorate_control::protocol::Failure;
use quorate_stack::shipment::{MANIFEST, Request};
use quorate_stack::{Checkout, Draft, Earlier, Options};

use super::failure;
use crate::cli::app::artifact::{Exclusions, Packed};

/// Returns the definition with its artifact.
pub(super) fn pack(
    draft: &mut Draft,
    checkout: &Checkout,
    given: &Options,
    earlier: &Earlier,
) -> Result<Packed, Failure> {
    let ignored = &Exclusions::text(&checkout.directory)?;
    let shipment =
        draft.select_files(Request { checkout, ignored, given, earlier }).map_err(failure)?;
    if shipment.parts.is_empty() {
        return Ok(Packed::without_artifact(draft.definition.clone()));
    }

    let mut select = |_: &Path, inside: &Path, _: &Metadata| {
        Ok(inside.to_str().is_some_and(|it| shipment.entries.contains(it)))
    };
    Packed::with(draft.definition.clone(), |archive| {
        let manifest = tempfile::NamedTempFile::new()?;
        fs::write(&manifest, &shipment.manifest)?;
        let places = shipment.parts.iter().map(|(path, place)| (path.as_path(), place.as_ref()));
        let parts: Vec<(&Path, &Path)> =
            places.chain([(manifest.path(), MANIFEST.as_ref())]).collect();
        pack_parts(&parts, archive, &mut select)
    })
}
