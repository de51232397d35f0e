//! Copies databases into a backup. Each becomes a *part*, which has the bytes of exactly one replica.
//!
//! The exporting node sends [`Message`]s, and a [`Receiver`] stores them, possibly in another process.
//! If a replica fails in the middle of a part, the part starts again with the next replica.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;

use bytes::Bytes;
use quorate_apps::values::Name;
use quorate_machine::NodeId;

/// Number of rounds in which every replica of a running database is tried.
const ROUNDS: usize = 3;
/// The pause between rounds, which allows for a failover.
const ROUND_PAUSE_MS: u64 = 2_000;
/// Maximum number of missing items listed in a manifest. Further items are only counted.
const MAX_MISSING: usize = 100;

/// A step of an export. `Contents` describes a finished part.
#[derive(Clone, Debug)]
pub enum Message<Contents> {
    /// Starts a part, and abandons an unfinished one.
    PartStart {
        /// Describes it to an operator.
        label: String,
        /// Its length, if that is known.
        bytes: Option<u64>,
    },
    /// The next bytes of the part.
    Piece(Bytes),
    /// Finishes the part.
    PartEnd(Contents),
    /// Names something whose absence makes the backup incomplete.
    Missing(String),
    /// A remark that leaves the backup complete.
    Note(String),
}

/// What a replica says about its copy of a database.
#[derive(Debug)]
pub struct Offer<Contents, Baseline> {
    /// The copy's length.
    pub bytes: u64,
    /// Its description in the manifest.
    pub contents: Contents,
    /// What is wrong with it, if it is corrupt.
    pub corruption: Option<String>,
    /// Its state, if it is this node's.
    pub baseline: Option<Baseline>,
}

/// The replicas of one database, and the receiver of the export.
pub trait Export {
    /// Why a step has failed.
    type Error: Display;
    /// Describes a finished part.
    type Contents;
    /// The state of a copy, against which an increment can be made.
    type Baseline;
    /// A copy that is being read.
    type Transfer;

    /// Makes the replica on `node` take a copy.
    async fn open(
        &self,
        node: NodeId,
    ) -> Result<(Offer<Self::Contents, Self::Baseline>, Self::Transfer), Self::Error>;
    /// Returns the next piece of a copy of which `left` bytes are expected, or `None` at its end.
    async fn read(
        &self,
        transfer: &mut Self::Transfer,
        left: u64,
    ) -> Result<Option<Bytes>, Self::Error>;
    /// Passes a message to the receiver.
    async fn send(&self, message: Message<Self::Contents>) -> Result<(), Self::Error>;
    /// Waits for `ms` milliseconds.
    async fn sleep(&self, ms: u64);
}

/// A database, as the registry has it.
#[derive(Clone, Debug)]
pub struct Source<'a> {
    /// Its application.
    pub app: &'a Name,
    /// Its name.
    pub name: &'a Name,
    /// The nodes that may have it, the best one first.
    pub nodes: Vec<NodeId>,
    /// Whether it has a primary.
    pub has_primary: bool,
    /// Whether its application has ever run with it.
    pub has_run: bool,
}

/// The result of copying a database.
#[derive(Debug)]
pub enum Copied<Baseline> {
    /// A replica has delivered it. The baseline is that of a local copy.
    Delivered(Option<Baseline>),
    /// Explains why every replica has failed.
    Undelivered(String),
}

impl Source<'_> {
    fn label(&self) -> String {
        format!("database `{}` of `{}`", self.name, self.app)
    }

    /// Exports the database, or tells the receiver that the backup lacks it.
    pub async fn copy_or_report<E: Export>(&self, export: &E) -> Result<(), E::Error> {
        let Copied::Undelivered(why) = self.copy_from_any(export).await? else { return Ok(()) };
        let Source { app, name, .. } = self;
        let message = match self.has_run {
            true => Message::Missing(format!("{}: {why}", self.label())),
            false => Message::Note(format!("`{app}` has never run with its database `{name}`")),
        };
        export.send(message).await
    }

    /// Exports the database from the first replica that delivers it. An error aborts the export.
    pub async fn copy_from_any<E: Export>(
        &self,
        export: &E,
    ) -> Result<Copied<E::Baseline>, E::Error> {
        let mut reasons = Vec::new();
        for round in 0..if self.has_primary { ROUNDS } else { 1 } {
            if round > 0 {
                export.sleep(ROUND_PAUSE_MS).await;
            }
            reasons.clear();
            for node in &self.nodes {
                let why = match self.transfer(export, *node).await {
                    Ok(Some(offer)) => return self.end_part(export, offer).await,
                    Ok(None) => "its replica has failed meanwhile: its log has the cause".into(),
                    Err(error) => format!("{error}"),
                };
                reasons.push(format!("node {}: {why}", node.short()));
            }
        }
        Ok(Copied::Undelivered(reasons.join("; ")))
    }

    /// Starts the part, and sends one replica's bytes. Returns `None` if they are not all there.
    async fn transfer<E: Export>(
        &self,
        export: &E,
        node: NodeId,
    ) -> Result<Option<Offer<E::Contents, E::Baseline>>, E::Error> {
        // Taking the copy can be slow, and the operator sees meanwhile what is awaited.
        export.send(Message::PartStart { label: self.label(), bytes: None }).await?;
        let (offer, mut transfer) = export.open(node).await?;
        export.send(Message::PartStart { label: self.label(), bytes: Some(offer.bytes) }).await?;
        let mut sent = 0;
        while let Some(piece) = export.read(&mut transfer, offer.bytes.saturating_sub(sent)).await?
        {
            sent += piece.len() as u64;
            export.send(Message::Piece(piece)).await?;
        }
        bug!(short_copy_is_accepted => return Ok(Some(offer)));
        Ok((sent == offer.bytes).then_some(offer))
    }

    async fn end_part<E: Export>(
        &self,
        export: &E,
        offer: Offer<E::Contents, E::Baseline>,
    ) -> Result<Copied<E::Baseline>, E::Error> {
        export.send(Message::PartEnd(offer.contents)).await?;
        // It is stored for salvage, but must not displace intact backups.
        if let Some(finding) = offer.corruption {
            let what = format!("an intact copy of {}, which is corrupt ({finding})", self.label());
            export.send(Message::Missing(what)).await?;
        }
        Ok(Copied::Delivered(offer.baseline))
    }
}

/// Stores the parts of one backup.
pub trait PartWriter {
    /// Why a write has failed.
    type Error;
    /// Describes a finished part.
    type Contents;

    /// Appends to the current part.
    async fn write(&mut self, piece: &[u8]) -> Result<(), Self::Error>;
    /// Drops the bytes of the current part.
    async fn discard_part(&mut self) -> Result<(), Self::Error>;
    /// Adds the current part to the backup, and begins an empty one.
    async fn finish_part(&mut self, contents: Self::Contents) -> Result<(), Self::Error>;
}

/// Turns the messages of an export into parts.
#[derive(Debug, Default)]
pub struct Receiver {
    /// The current part's description, the bytes received of it, and its length if that is known.
    pub progress: (String, u64, Option<u64>),
    /// Remarks for the manifest.
    pub notes: Vec<String>,
    missing: Vec<String>,
    more_missing: usize,
}

impl Receiver {
    /// Processes the next message. After an error, the backup must be abandoned.
    pub async fn receive<W: PartWriter>(
        &mut self,
        writer: &mut W,
        message: Message<W::Contents>,
    ) -> Result<(), W::Error> {
        match message {
            Message::PartStart { label, bytes } => {
                self.progress = (label, 0, bytes);
                bug!(first_attempt_stays_in_the_part => return Ok(()));
                writer.discard_part().await?;
            }
            Message::Piece(piece) => {
                self.progress.1 += piece.len() as u64;
                writer.write(&piece).await?;
            }
            Message::PartEnd(contents) => writer.finish_part(contents).await?,
            Message::Missing(what) if self.missing.len() < MAX_MISSING => self.missing.push(what),
            Message::Missing(_) => self.more_missing += 1,
            Message::Note(text) => self.notes.push(text),
        }
        Ok(())
    }

    /// Ends an export that has succeeded. Returns all that is missing, which includes `omission`. The
    /// backup is complete if that is nothing.
    pub async fn end_export<W: PartWriter>(
        &mut self,
        writer: &mut W,
        omission: Option<String>,
    ) -> Result<Vec<String>, W::Error> {
        // The last database may have left an unfinished part.
        writer.discard_part().await?;
        let mut missing = core::mem::take(&mut self.missing);
        missing.extend(omission);
        if self.more_missing > 0 {
            missing.push(format!("{} more", self.more_missing));
        }
        Ok(missing)
    }
}
