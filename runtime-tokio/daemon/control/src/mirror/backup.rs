//! `quorate mirror backup`.

use std::fs;
use std::path::Path;

use quorate_runtime_tokio::disk::storage::FILE_NAME;
use quorate_runtime_tokio::mirror::{Backup, BackupError, Mirror};

use crate::date::{now_ms, utc};
use crate::handles::NodeHandles;
use crate::protocol::mirror::MirrorAnswer;
use crate::protocol::{Code, Failure};
use crate::scrub_state::Outcome;

/// The time and the folder of the latest backup, as `status` shows them.
const LAST: &str = "reception/last-backup";

/// Describes the latest backup of the stores that this node mirrors. `None` if it is no mirror.
pub(crate) async fn describe_last(handles: &NodeHandles) -> Option<String> {
    let is_mirror = handles.mirror.as_ref()?.look(|it| it.accounting().is_some()).await.ok()?;
    is_mirror.then(|| {
        let last = fs::read_to_string(handles.data.join(LAST)).ok().filter(|it| !it.is_empty());
        last.unwrap_or_else(|| "none is recorded: see `quorate mirror backup`".to_owned())
    })
}

/// Returns a mirrored log that has lost records, which no member has supplied again.
async fn incomplete_log(handles: &NodeHandles) -> Option<String> {
    let scrubber = handles.scrubber.as_ref()?;
    // The backup may have found the damage, by opening a dormant store.
    scrubber.recheck(Outcome::Intact).await;
    let is_log = |file: &String| file.starts_with("mirrored/") && file.ends_with(FILE_NAME);
    scrubber.status().unrepaired().map(|it| it.file.clone()).find(is_log)
}

pub(super) async fn run(
    handles: &NodeHandles,
    mirror: &Mirror,
    folder: &Path,
) -> Result<MirrorAnswer, Failure> {
    let data = &handles.data;
    let refused = |code, why: &str| {
        Failure::new(code, format!("cannot back up to {}: {why}", folder.display()))
    };
    let folder = folder.canonicalize().map_err(|error| {
        refused(Code::NotFound, &format!("{error}. Mount its disk, or create the folder"))
    })?;
    let is_inside = |other: &Path| other.canonicalize().is_ok_and(|it| folder.starts_with(it));
    if !folder.is_dir() {
        return Err(refused(Code::Usage, "it is not a folder"));
    }
    if is_inside(data) || mirror.bucket().is_some_and(|it| is_inside(it.location.as_ref())) {
        return Err(refused(Code::Usage, "it is part of the mirror's own data"));
    }
    let backup = mirror.back_up(folder.clone()).await.map_err(|error| {
        let code = match error {
            BackupError::Running | BackupError::OtherOrigin => Code::Refused,
            BackupError::Stopped(_) => Code::Unreachable,
            _ => Code::Storage,
        };
        refused(code, &error.to_string())
    })?;
    if let Some(file) = incomplete_log(handles).await {
        return Err(Failure::storage(format!(
            "the backup in {} may lack entries, because {file} is damaged: repeat it once a member \
             of that store has connected",
            folder.display()
        )));
    }
    let folder = folder.display().to_string();
    let Backup { stores, blobs, missing_blobs, .. } = backup;
    let lacks = if missing_blobs > 0 { ", without some blobs" } else { "" };
    if let Err(error) = fs::write(data.join(LAST), format!("{} in {folder}{lacks}", utc(now_ms())))
    {
        tracing::warn!(%error, "the backup was made, but `status` will not show it");
    }
    Ok(MirrorAnswer::BackedUp { folder, stores, blobs, missing_blobs })
}
