//! Stores the replies of an export as a backup.

use quorate_backup::{Committed, Contents, Error, Origin, Retention, Writer};
use quorate_core::procedures::backup::parts::{Message, PartWriter, Receiver};
use tokio::sync::mpsc;

use super::export::export;
use super::support::failure;
use super::wanted::{Scope, Wanted};
use crate::handles::{NodeHandles, REPLY_QUEUE, Replies};
use crate::protocol::backup::{
    AppsDoc, BackupDoc, CreatedDoc, ExportReply, MissingDoc, NoteDoc, PartEndDoc, PartStartDoc,
    ReusedDoc,
};
use crate::protocol::{Code, Failure, Reply};

#[derive(Debug)]
struct Parts(Writer);

impl PartWriter for Parts {
    type Error = Error;
    /// With the number of keys.
    type Contents = (Contents, u64);

    async fn write(&mut self, piece: &[u8]) -> Result<(), Error> {
        self.0.write(piece).await
    }

    async fn discard_part(&mut self) -> Result<(), Error> {
        self.0.discard_part().await
    }

    async fn finish_part(&mut self, (contents, keys): (Contents, u64)) -> Result<(), Error> {
        self.0.finish_part(contents, keys).await
    }
}

/// A backup that is being stored.
#[derive(Debug)]
pub struct Saver {
    parts: Parts,
    origin: Option<Origin>,
    receiver: Receiver,
}

impl Saver {
    pub fn new(writer: Writer) -> Saver {
        Saver { parts: Parts(writer), origin: None, receiver: Receiver::default() }
    }

    /// Returns the current part's description, the number of bytes received, and its total length
    /// if known.
    pub fn progress(&self) -> (&str, u64, Option<u64>) {
        let (label, received, total) = &self.receiver.progress;
        (label, *received, *total)
    }

    /// Returns what an export of `scope` is to send, given what the location has.
    pub async fn wanted(&mut self, scope: Scope) -> Wanted {
        // A command's request could not list any number of blobs. The frequent backups have no command.
        let is_wanted = move |contents: &Contents| match contents {
            Contents::Image { .. } | Contents::Artifact { .. } => true,
            Contents::Blob { .. } => scope == Scope::WithoutData,
            _ => false,
        };
        let known = self.parts.0.reusable(is_wanted).await;
        Wanted { scope, is_encrypted: self.parts.0.is_encrypted(), known }
    }

    /// Adds a remark to the backup.
    pub fn note(&mut self, text: &str) {
        self.receiver.notes.push(text.to_owned());
    }

    /// Processes all replies of an export that runs in this process.
    pub(super) async fn take_all<F: Future<Output = Result<(), Failure>>>(
        &mut self,
        export: impl FnOnce(Replies<ExportReply>) -> F,
    ) -> Result<(), Failure> {
        let (sender, mut replies) = mpsc::channel(REPLY_QUEUE);
        let save = async {
            while let Some(reply) = replies.recv().await {
                self.take(reply).await?;
            }
            Ok(())
        };
        tokio::try_join!(export(Replies::new(sender)), save).map(drop)
    }

    /// Processes the next reply of an export.
    pub async fn take(&mut self, reply: Reply) -> Result<(), Failure> {
        let message = match reply {
            Reply::Piece(piece) => Message::Piece(piece),
            reply => match reply.take() {
                Some(ExportReply::Exporting(origin)) => {
                    self.parts.0.check_replaces(&origin).await.map_err(failure)?;
                    self.origin = Some(origin);
                    return Ok(());
                }
                Some(ExportReply::PartStart(PartStartDoc { label, bytes })) => {
                    Message::PartStart { label, bytes }
                }
                Some(ExportReply::PartEnd(PartEndDoc { contents, keys })) => {
                    // A node of 0.3.0 sends an encrypted store in any case.
                    if let Contents::Store { name, newcomers_read_all: Some(_), .. } = &contents
                        && !self.parts.0.is_encrypted()
                    {
                        let note =
                            format!("store `{name}` is encrypted, but this backup of it is not");
                        self.receiver.notes.push(note);
                    }
                    Message::PartEnd((contents, keys))
                }
                Some(ExportReply::Boundary(_)) => {
                    return self.parts.0.end_chunk().await.map_err(failure);
                }
                Some(ExportReply::Reused(ReusedDoc { contents })) => {
                    return self.parts.0.reuse_part(contents).map_err(failure);
                }
                Some(ExportReply::Apps(AppsDoc { names })) => {
                    self.parts.0.name_apps(names);
                    return Ok(());
                }
                Some(ExportReply::Missing(MissingDoc { what })) => Message::Missing(what),
                Some(ExportReply::Note(NoteDoc { text })) => Message::Note(text),
                None => {
                    return Err(Failure::new(Code::Failed, "the node sent an unexpected reply"));
                }
            },
        };
        self.receiver.receive(&mut self.parts, message).await.map_err(failure)
    }

    /// Commits the backup after a successful export, then applies the retention policy.
    pub async fn finish(
        mut self,
        scheduled: bool,
        retention: Option<Retention>,
    ) -> Result<CreatedDoc, Failure> {
        let origin =
            self.origin.ok_or_else(|| Failure::new(Code::Failed, "the node sent nothing"))?;
        let omission = self.parts.0.drops_registry(&origin).await.then(|| {
            "the registry and the applications, which earlier backups at this location have. \
             Back up on a member of the cluster, or to a new location"
                .to_owned()
        });
        let missing = self.receiver.end_export(&mut self.parts, omission).await.map_err(failure)?;
        let Parts(writer) = self.parts;
        let encrypted = writer.is_encrypted();
        let committed =
            writer.commit(Origin { scheduled, ..origin }, missing, self.receiver.notes).await;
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

/// Exports `scope` of this node into `writer`. The caller [finishes](Saver::finish) the backup.
pub(super) async fn take(
    handles: &NodeHandles,
    writer: Writer,
    scope: Scope,
) -> Result<Saver, Failure> {
    let mut saver = Saver::new(writer);
    let wanted = saver.wanted(scope).await;
    saver.take_all(|replies| async move { export(handles, &wanted, &replies).await }).await?;
    Ok(saver)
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
