//! Holds a program's replies until what it has written before them is on the replicas of its volumes.

use alloc::vec::Vec;

/// A mounted file system, and the replies that wait for it.
pub trait FileSystem {
    /// Why a sync has failed.
    type Error;
    /// A reply that is held.
    type Reply;

    /// Returns the replies that have arrived. Waits for one, but no longer than until a regular sync is due.
    async fn take_replies(&mut self) -> Vec<Self::Reply>;
    /// Makes everything durable that was written before this call.
    async fn sync(&mut self) -> Result<(), Self::Error>;
    /// Lets a reply go.
    fn release(&mut self, reply: Self::Reply);
}

/// Syncs the file system until that fails.
pub async fn serve<F: FileSystem>(files: &mut F) -> F::Error {
    loop {
        // A reply that arrives during a sync waits for the next, because its write may have come too late.
        let mut replies = files.take_replies().await;
        if let Err(error) = files.sync().await {
            return error;
        }
        bug!(late_replies_share_a_running_sync => replies.extend(files.take_replies().await));
        replies.into_iter().for_each(|reply| files.release(reply));
    }
}
