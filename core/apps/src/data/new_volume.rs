//! Whether a volume that the image lacks may be created empty. Files at its path on any node may be the
//! program's data, as after a change from `files`.

use quorate_machine::NodeId;

use crate::definition::volumes::IMAGE;
use crate::record::View;
use crate::values::Name;

/// Why a volume is not created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// This node has files at its path.
    Files(NodeId),
    /// This node has not looked there yet.
    Unchecked(NodeId),
}

/// Returns why node `me` must not create a volume at `path`. It checks its own files itself.
#[must_use]
pub fn obstacle(view: &View, app: &Name, path: &str, me: NodeId) -> Option<Obstacle> {
    let image: Name = IMAGE.parse().ok()?;
    let reports = || {
        let others = view.copies(app, &image).filter(|(node, _)| *node != me);
        others.filter_map(|(node, it)| Some((node, *it.volume.as_ref()?.has_files.get(path)?)))
    };
    let filled = reports().find(|(_, has_files)| *has_files).map(|(node, _)| Obstacle::Files(node));
    let mut placed =
        view.table(app).iter().map(|id| id.0).filter(|it| *it != me && view.is_up(*it));
    filled.or(placed.find(|node| reports().all(|(of, _)| of != *node)).map(Obstacle::Unchecked))
}
