//! Stores the replies of an export as a backup.

use quorate_backup::{Committed, Contents, Origin, Retention, Writer};
use tokio::sync::mpsc;

use super::support::failure;
use crate::hosted::{REPLY_QUEUE, Replies};
use crate::protocol::backup::{BackupAnswer, BackupDoc, CreatedDoc};
use crate::protocol::{Code, Failure, Reply};

/// Maximum number of missing items listed in a manifest. Further items are only counted.
const MAX_MISSING: usize = 100;

/// A backup that is being stored.
#[derive(Debug)]
pub struct Saver {
    writer: Writer,
    origin: Option<Origin>,
    missing: Vec<String>,
    more_missing: usize,
    notes: Vec<String>,
    /// The current part's description, the bytes received of it, and its length if that is known.
    progress: (String, u64, Option<u64>),
}

impl Saver {
    pub fn new(writer: Writer) -> Saver {
        let (missing, notes) = (Vec::new(), Vec::new());
        Saver {
            writer,
            origin: None,
            missing,
            more_missing: 0,
            notes,
            progress: Default::default(),
        }
    }

    /// Returns the current part's description, the number of bytes received, and its total length
    /// if known.
    pub fn progress(&self) -> (&str, u64, Option<u64>) {
        (&self.progress.0, self.progress.1, self.progress.2)
    }

    /// Processes all replies of an export that runs in this process.
    pub(super) async fn take_all<F: Future<Output = Result<(), Failure>>>(
        &mut self,
        export: impl FnOnce(Replies) -> F,
    ) -> Result<(), Failure> {
        let (sender, mut replies) = mpsc::channel(REPLY_QUEUE);
        let save = async {
            while let Some(reply) = replies.recv().await {
                self.take(reply).await?;
            }
            Ok(())
        };
        tokio::try_join!(export(sender), save).map(drop)
    }

    /// Processes the next reply to
    /// [`BackupAsk::Export`](crate::protocol::backup::BackupAsk::Export).
    pub async fn take(&mut self, reply: Reply) -> Result<(), Failure> {
        match reply {
            Reply::Piece { piece, .. } => {
                self.progress.1 += piece.len() as u64;
                self.writer.write(&piece).await.map_err(failure)?;
            }
            Reply::Backup(BackupAnswer::Exporting(origin)) => {
                self.writer.check_replaces(&origin).await.map_err(failure)?;
                self.origin = Some(origin);
            }
            Reply::Backup(BackupAnswer::PartStart { label, bytes }) => {
                self.progress = (label, 0, bytes);
                self.writer.discard_part().await.map_err(failure)?;
            }
            Reply::Backup(BackupAnswer::PartEnd { contents, keys }) => {
                if let Contents::Store { name, newcomers_read_all: Some(_), .. } = &contents
                    && !self.writer.is_encrypted()
                {
                    self.notes
                        .push(format!("store `{name}` is encrypted, but this backup of it is not"));
                }
                self.writer.finish_part(contents, keys).await.map_err(failure)?;
            }
            Reply::Backup(BackupAnswer::Missing { what }) if self.missing.len() < MAX_MISSING => {
                self.missing.push(what);
            }
            Reply::Backup(BackupAnswer::Missing { .. }) => self.more_missing += 1,
            Reply::Backup(BackupAnswer::Note { text }) => self.notes.push(text),
            _ => return Err(Failure::new(Code::Failed, "the node sent an unexpected reply")),
        }
        Ok(())
    }

    /// Commits the backup after a successful export, then applies the retention policy.
    pub async fn finish(
        mut self,
        scheduled: bool,
        retention: Option<Retention>,
    ) -> Result<CreatedDoc, Failure> {
        let origin =
            self.origin.ok_or_else(|| Failure::new(Code::Failed, "the node sent nothing"))?;
        if self.writer.drops_registry(&origin).await {
            self.missing.push(
                "the registry and the applications, which earlier backups at this location have. \
                 Back up on a member of the cluster, or to a new location"
                    .into(),
            );
        }
        if self.more_missing > 0 {
            self.missing.push(format!("{} more", self.more_missing));
        }
        self.writer.discard_part().await.map_err(failure)?;
        let encrypted = self.writer.is_encrypted();
        let committed =
            self.writer.commit(Origin { scheduled, ..origin }, self.missing, self.notes).await;
        let Committed { manifest, location, stored_bytes, repository } =
            committed.map_err(failure)?;
        let (deleted, retention_error) = match retention {
            None => (Vec::new(), None),
            Some(retention) => match repository.retain(retention, &manifest).await {
                Ok(collected) => {
                    (collected.deleted, collected.postponed.filter(|_| collected.is_blocked))
                }
                Err(error) => (Vec::new(), Some(error.to_string())),
            },
        };
        let location = location.map_or_else(|| "an HTTP client".to_owned(), |at| at.to_string());
        let backup = BackupDoc::from(&manifest);
        Ok(CreatedDoc { backup, location, encrypted, stored_bytes, deleted, retention_error })
    }
}

/// Returns a warning if a stored backup is incomplete or its retention policy could not be applied.
pub fn defect(created: &CreatedDoc) -> Option<String> {
    if let [first, rest @ ..] = &created.backup.missing[..] {
        let more =
            if rest.is_empty() { String::new() } else { format!(" (and {} more)", rest.len()) };
        return Some(format!("backup {} is incomplete. Missing: {first}{more}", created.backup.id));
    }
    let error = created.retention_error.as_ref()?;
    Some(format!("backup {} is complete, but retention failed: {error}", created.backup.id))
}
