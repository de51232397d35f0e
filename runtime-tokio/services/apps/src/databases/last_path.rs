//! Remembers the `path` at which the database was last restored or given to a program. After a change
//! of `path`, a file at the new one may be an older copy.

use std::io;
use std::path::Path;

use quorate_core::apps::record::Key;
use quorate_core::supervisor::registry::is_left_over;
use quorate_runtime_tokio::node::cluster::Read;

use super::{DatabaseSpec, NodeContext, blocking, error_text, mark};

/// Omits the application's directory, which moves with the data directory.
fn text(folder: &Path, path: &Path) -> String {
    let relative = folder.ancestors().nth(2).and_then(|app| path.strip_prefix(app).ok());
    relative.unwrap_or(path).display().to_string()
}

/// Records `path` in the replica's directory `folder`.
pub(super) fn record(folder: &Path, path: &Path) -> io::Result<()> {
    let text = text(folder, path);
    if mark::read_json::<String>(folder, mark::LAST_PATH)?.as_ref() == Some(&text) {
        return Ok(());
    }
    mark::write_json(folder, mark::LAST_PATH, &text)
}

/// Returns whether another path than `path` is recorded.
pub(super) fn differs(folder: &Path, path: &Path) -> io::Result<bool> {
    let last = mark::read_json::<String>(folder, mark::LAST_PATH)?;
    Ok(last.is_some_and(|last| last != text(folder, path)))
}

/// Forgets a path that is left over from a removed application of the same name.
pub(super) async fn forget_if_left_over(
    NodeContext { node, .. }: &NodeContext,
    spec: &DatabaseSpec,
) -> Result<(), String> {
    let disk = spec.disk();
    if !blocking(move || differs(&disk.folder, &disk.path).map_err(error_text)).await? {
        return Ok(());
    }
    let cluster = node.cluster();
    let app = Key::App(spec.app.clone()).text();
    let (_, app) = cluster.get(app, Read::Local).await.map_err(error_text)?;
    let (_, set) = cluster.get(spec.key(), Read::Local).await.map_err(error_text)?;
    if app.is_none_or(|app| set.is_some_and(|set| !is_left_over(&set, app.create_revision))) {
        return Ok(());
    }
    let file = spec.folder.join(mark::LAST_PATH);
    blocking(move || mark::remove(&file).map_err(error_text)).await
}
