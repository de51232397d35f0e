//! `quorate mirror backup`

use std::fmt::Display;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_runtime_tokio::disk::storage::FILE_NAME;
use quorate_runtime_tokio::mirror::{self, BackupError};

use super::hosting::own_mirror;
use super::print::counted;
use crate::declaration::prelude::*;
use crate::handles::NodeHandles;
use crate::mirror::backup::record_last;
use crate::protocol::Code;
use crate::scrub_state::Outcome;

pub(super) const DECLARATION: Declaration = declare::<Backup>()
    .commands(&[runs::<Backup>("mirror backup", &["quorate mirror backup /mnt/backups/mirror"])]);

/// Copy this mirror's stores, blobs, trust and leases to a folder; a repeat writes only what is new
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Backup {
    /// An existing folder, which the mirror's user can write
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
}

impl Operation for Backup {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "backup";
    type Reply = BackedUpDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("back up mirror", "")
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<BackedUpDoc>,
    ) -> Result<(), Failure> {
        replies.send(back_up(context.handles, &self.folder).await?).await
    }
}

async fn back_up(handles: &NodeHandles, folder: &Path) -> Result<BackedUpDoc, Failure> {
    let (mirror, data) = (own_mirror(handles).await?, &handles.data);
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
    let mirror::Backup { stores, blobs, missing_blobs, .. } = backup;
    record_last(handles, &folder, missing_blobs);
    Ok(BackedUpDoc { folder, stores, blobs, missing_blobs })
}

/// Returns a mirrored log that has lost records, which no member has supplied again.
async fn incomplete_log(handles: &NodeHandles) -> Option<String> {
    let scrubber = handles.scrubber.as_ref()?;
    // The backup may have found the damage, by opening a dormant store.
    scrubber.recheck(Outcome::Intact).await;
    let is_log = |file: &String| file.starts_with("mirrored/") && file.ends_with(FILE_NAME);
    scrubber.status().unrepaired().map(|it| it.file.clone()).find(is_log)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MirrorBackup")]
struct BackedUpDoc {
    folder: String,
    stores: u64,
    blobs: u64,
    /// The blobs that the stores refer to, but that the mirror does not have.
    missing_blobs: u64,
}

impl Document for BackedUpDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "backed_up");
}

impl Show for BackedUpDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let BackedUpDoc { folder, stores, blobs, missing_blobs } = self;
        let contents = format!("{} and {}", counted(stores, "store"), counted(blobs, "blob"));
        writeln!(out, "backed up {contents} to {folder}; a restore also needs identity.key")?;
        if *missing_blobs > 0 {
            let missing = counted(missing_blobs, "blob");
            writeln!(out, "it lacks {missing} that the mirror has not fetched")?;
        }
        Ok(())
    }
}

impl Command for Backup {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        client.ask(Backup { folder: absolute_folder(&self.folder)? }).await
    }

    fn scope(&self) -> Scope {
        Scope::NodeFiles
    }
}

/// The node has another working directory.
fn absolute_folder(folder: &Path) -> Result<PathBuf, Failure> {
    let usage = |why: &dyn Display| Failure::usage(format!("`{}` {why}", folder.display()));
    quorate_backup::check_spelling(folder.as_os_str()).map_err(|why| usage(&why))?;
    let absolute =
        std::path::absolute(folder).map_err(|error| usage(&format!("is unusable: {error}")))?;
    absolute.to_str().map(PathBuf::from).ok_or_else(|| usage(&"is not UTF-8"))
}
