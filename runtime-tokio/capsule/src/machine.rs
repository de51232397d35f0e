//! What recording and replaying have in common: the interface of a machine, the tape of its secret
//! key's results, and the digest of a step's effects.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_machine::hasher::TraceHasher;
use quorate_machine::{Effects, Machine, NodeId};
use quorate_store::identity::Tape;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A machine that can be recorded. Its serialized form must contain everything that affects its
/// behaviour, and no private key.
pub trait Recordable:
    Machine<
        Message: Serialize + DeserializeOwned + Hash + Debug,
        Command: Serialize + DeserializeOwned + Debug,
        Record: Hash + Debug,
        Event: Hash + Debug,
    > + Serialize
    + DeserializeOwned
    + Send
    + 'static
{
    /// Identifies the machine in a capsule.
    const NAME: &'static str;

    /// Attaches `tape` to every identity that the machine holds.
    fn attach(&mut self, tape: &Arc<dyn Tape>) {
        let _ = tape;
    }

    /// Summarizes the state as labelled lines.
    fn describe(&self) -> Vec<(&'static str, String)>;
}

/// The results of the secret key in the current step.
pub(crate) struct KeyResults {
    is_replay: bool,
    bytes: Mutex<VecDeque<u8>>,
}

impl KeyResults {
    pub(crate) fn recording() -> Arc<KeyResults> {
        Arc::new(KeyResults { is_replay: false, bytes: Mutex::default() })
    }

    pub(crate) fn replaying() -> Arc<KeyResults> {
        Arc::new(KeyResults { is_replay: true, bytes: Mutex::default() })
    }

    pub(crate) fn bytes(&self) -> MutexGuard<'_, VecDeque<u8>> {
        self.bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Tape for KeyResults {
    fn exchange(&self, result: &mut [u8]) {
        let mut bytes = self.bytes();
        if self.is_replay {
            // A replay that has diverged may ask for more. Its effects will reveal that.
            result.fill_with(|| bytes.pop_front().unwrap_or_default());
        } else {
            bytes.extend(&*result);
        }
    }
}

/// Hashes effects, and forwards them.
pub(crate) struct Digest<'a, M: Machine> {
    hasher: TraceHasher,
    fx: &'a mut dyn Effects<M>,
}

impl<'a, M: Machine> Digest<'a, M> {
    pub(crate) fn new(fx: &'a mut dyn Effects<M>) -> Self {
        Digest { hasher: TraceHasher::new(0), fx }
    }

    pub(crate) fn finish(&self) -> u32 {
        self.hasher.finish() as u32
    }
}

impl<M: Recordable> Effects<M> for Digest<'_, M> {
    fn persist(&mut self, record: M::Record) {
        (0_u8, &record).hash(&mut self.hasher);
        self.fx.persist(record);
    }
    fn send(&mut self, to: NodeId, message: M::Message) {
        (1_u8, to, &message).hash(&mut self.hasher);
        self.fx.send(to, message);
    }
    fn send_now(&mut self, to: NodeId, message: M::Message) {
        (2_u8, to, &message).hash(&mut self.hasher);
        self.fx.send_now(to, message);
    }
    fn emit(&mut self, event: M::Event) {
        (3_u8, &event).hash(&mut self.hasher);
        self.fx.emit(event);
    }
    fn emit_now(&mut self, event: M::Event) {
        (4_u8, &event).hash(&mut self.hasher);
        self.fx.emit_now(event);
    }
}

/// Returns the message of a caught panic.
pub(crate) fn panic_message(payload: &(dyn std::any::Any + Send)) -> String {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
    text.unwrap_or("a panic without a message").to_owned()
}
