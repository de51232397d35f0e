//! Lends an artifact's key to a member of the cluster that keeps no secrets, for a backup or a deploy.
//!
//! That member could also read the files with `app exec`. It keeps the key only in memory.

use std::io;

use quorate_runtime_tokio::net::messages::{read_message, write_messages};
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::{Node, task};
use quorate_secrets::{Sealed, Value};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::debug;

use super::{Instances, MAX_MESSAGE_BYTES, Refusal, Request, TIMEOUT, send_verdict};
use crate::secrets::Secrets;
use crate::secrets::artifacts::EncryptedCopy;

impl Instances {
    /// Asks the readers of the secret `name`, which is an artifact's key, for its value.
    #[doc(hidden)]
    pub async fn borrow_artifact_key(&self, name: &str, sealed: &Sealed) -> Option<Value> {
        let mut all = JoinSet::new();
        for node in sealed.readers().filter(|it| *it != self.node.id()) {
            let this = self.clone();
            let request = Request::ArtifactKey(name.to_owned());
            all.spawn(task::boxed(async move {
                let mut stream = this.request(node, request, 2 * TIMEOUT).await?;
                let read = timeout(TIMEOUT, read_message::<Value>(&mut stream, MAX_MESSAGE_BYTES));
                let key = read.await.map_err(io::Error::from)??;
                Ok::<Value, Refusal>(key)
            }));
        }

        while let Some(answer) = all.join_next().await {
            match answer.ok()? {
                Ok(key) => return Some(key),
                Err(why) => debug!(%why, "a node does not lend an artifact's key"),
            }
        }
        None
    }
}

pub(super) async fn serve(node: &Node, name: &str, mut stream: Stream) -> io::Result<()> {
    if EncryptedCopy::of_secret(name).is_none() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    match Secrets::new(node).open(name).await {
        Ok(key) => {
            send_verdict(&mut stream, Ok(())).await?;
            write_messages(&mut stream, &[key]).await
        }
        Err(error) => send_verdict(&mut stream, Err(&Refusal::Failed(error.to_string()))).await,
    }
}
