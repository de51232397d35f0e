//! Exporting and importing a store's snapshot: the entries retained at its checkpoint, in pages,
//! and the signatures that certify it.

use std::vec;

use quorate_node::next_page;
use quorate_store::checkpoint::{Certificate, Page, Part};
use quorate_store::store::Store;
use tokio::sync::oneshot;

use super::{Node, NodeError};

/// A retained entry: its log position, its length, and the indexes of its retained operations.
type RetainedEntry = (u64, usize, Vec<u16>);

/// A snapshot export in progress.
#[derive(Debug)]
pub struct Saving {
    node: Node,
    certificate: Certificate,
    begun: bool,
    left: vec::IntoIter<RetainedEntry>,
}

impl Node {
    /// Starts exporting the store as of its base checkpoint. Returns `None` if it has no
    /// checkpoint, or has two that no later one covers yet; [pruning](Node::prune) creates one.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn save(&self) -> Result<Option<Saving>, NodeError> {
        let parts = |store: &Store| {
            let lasting = store.retained(None).map(|(at, bytes, ops)| (at, bytes, ops.to_vec()));
            Some((store.rest().single()?.clone(), lasting.collect::<Vec<RetainedEntry>>()))
        };
        let parts = self.handle.query(move |machine, _| machine.store().and_then(parts)).await?;
        Ok(parts.map(|(certificate, lasting)| Saving {
            node: self.clone(),
            certificate,
            begun: false,
            left: lasting.into_iter(),
        }))
    }

    /// Imports the next part that [`Saving::next`] produced on this or another node. Returns the
    /// number of entries received so far and the total. Once all have arrived, the snapshot becomes
    /// the store's base checkpoint, and the store keeps any additional entries that it has.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Load`] if the snapshot is rejected. Nothing was changed in that case.
    pub async fn load_part(&self, part: Part) -> Result<(u64, u64), NodeError> {
        let (sender, receiver) = oneshot::channel();
        self.handle
            .with_delegate(move |delegate, actions| delegate.load(part, sender, actions))
            .await?;
        Ok(receiver.await.map_err(|_| NodeError::Stopped)??)
    }
}

impl Saving {
    /// Returns the signed checkpoint that the snapshot belongs to.
    #[must_use]
    pub fn certificate(&self) -> &Certificate {
        &self.certificate
    }

    /// Returns the next part, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Forgotten`] if the store was pruned again in the meantime, or any error
    /// of a read.
    pub async fn next(&mut self) -> Result<Option<Part>, NodeError> {
        if !std::mem::replace(&mut self.begun, true) {
            return Ok(Some(Part::Of(self.certificate.clone())));
        }
        let (positions, lasting) = next_page(&mut self.left);
        if positions.is_empty() {
            return Ok(None);
        }
        let entries = self.node.load(positions).await?;
        let entries = entries.iter().map(|entry| entry.bytes().clone()).zip(lasting).collect();
        Ok(Some(Part::Page(Page { root: self.certificate.checkpoint.root, entries })))
    }
}
