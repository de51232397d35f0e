//! Registry keys that exist while this node is up. A [`Session`] maintains them: the supervisor's for
//! applications, and one of its own for external services.

use std::time::Duration;

use quorate_cluster::client::{Port, Session};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::Node;
use crate::clock::Clock;
use crate::node::port::Calls;
use crate::task;

/// Timeout for revoking the lease at shutdown.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to the owner of the session.
#[derive(Debug)]
pub enum KeyRequest {
    Set(String, Option<Vec<u8>>),
    /// Replies once the registry has these keys, or after a short timeout.
    Await(Vec<String>, oneshot::Sender<()>),
    /// Deletes all keys, and ends the session.
    End,
}

/// Handle through which tasks set ephemeral keys. The queue is bounded by their timers.
#[derive(Clone, Debug)]
pub struct EphemeralKeys(mpsc::UnboundedSender<KeyRequest>);

impl EphemeralKeys {
    pub fn new() -> (EphemeralKeys, mpsc::UnboundedReceiver<KeyRequest>) {
        let (sender, requests) = mpsc::unbounded_channel();
        (EphemeralKeys(sender), requests)
    }

    /// Sets `key` to `value`, or deletes it if `value` is `None`.
    pub fn set(&self, key: String, value: Option<Vec<u8>>) {
        // This fails only if the node is stopping.
        let _ = self.0.send(KeyRequest::Set(key, value));
    }

    /// Waits briefly until the registry has the current values of `keys`. Any that take longer are
    /// still written as soon as possible.
    pub fn until_written(&self, keys: Vec<String>) -> impl Future<Output = ()> + Send + use<> {
        let (reply, written) = oneshot::channel();
        let _ = self.0.send(KeyRequest::Await(keys, reply));
        async move { drop(written.await) }
    }
}

/// A session in a task of its own.
#[derive(Debug)]
pub struct Presence {
    pub keys: EphemeralKeys,
    task: AbortOnDropHandle<()>,
}

impl Presence {
    pub fn new(node: &Node, ttl_ms: u64) -> Presence {
        let (keys, mut requests) = EphemeralKeys::new();
        let (mut calls, mut port) = (Calls::new(node.cluster()), Port::new(node.id(), 0));
        let (clock, mut session) = (Clock::start(), Session::new(ttl_ms));
        let run = async move {
            let mut is_ending = false;
            while !(is_ending && session.is_idle()) {
                let (deadline, mut response) = (port.deadline(), None);
                tokio::select! {
                    Some(request) = requests.recv(), if !is_ending => match request {
                        KeyRequest::Set(key, value) => session.set(key, value),
                        KeyRequest::Await(..) => {}
                        KeyRequest::End => {
                            session.clear();
                            is_ending = true;
                        }
                    },
                    received = calls.next() => match received {
                        Ok(received) => response = Some(received),
                        Err(_) => return,
                    },
                    () = clock.until(deadline.unwrap_or_default()), if deadline.is_some() => {}
                }
                port.step(clock.now(), response, |port| session.poll(port));
                port.take_calls().into_iter().for_each(|call| calls.perform(call));
            }
        };
        Presence { keys, task: AbortOnDropHandle::new(task::spawn(run)) }
    }

    /// Revokes the lease, which deletes all keys at once. One that cannot be revoked expires.
    pub async fn end(self) {
        let _ = self.keys.0.send(KeyRequest::End);
        let _ = timeout(REVOKE_TIMEOUT, self.task).await;
    }
}
