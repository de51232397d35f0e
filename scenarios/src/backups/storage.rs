//! An object store without conditional writes, whose listings are not atomic.

use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, NodeId, Time};
use quorate_core::repository::{Directory, Object};
use quorate_sim::Rng;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Manifest {
    pub(super) series: u8,
    pub(super) is_complete: bool,
    pub(super) chunks: Vec<String>,
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum Action {
    PutLock(String),
    PutChunk(String, u64),
    PutManifest(String, Manifest),
    Get(String),
    Delete(Directory, String),
    List(Directory),
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Call {
    pub(super) id: u64,
    pub(super) action: Action,
    /// The time until it takes effect, whatever becomes of the caller.
    pub(super) takes_ms: u64,
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum Reply {
    Done,
    Listed(Vec<Object>),
    Got(Option<Manifest>),
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum Message {
    Call(Call),
    Reply { id: u64, reply: Reply },
}

#[derive(Clone, Debug)]
struct Pending {
    due: Time,
    from: NodeId,
    call: Call,
    /// For a listing, the objects at its start.
    before: Vec<Object>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Storage {
    /// The chunks, manifests and locks, in the order of [`Directory`].
    objects: [SortedMap<String, Object>; 3],
    manifests: SortedMap<String, Manifest>,
    pending: Vec<Pending>,
}

impl Storage {
    pub(super) fn receive(&mut self, cx: Cx, from: NodeId, call: Call) {
        let before = match call.action {
            Action::List(directory) => self.objects[directory as usize].values().cloned().collect(),
            _ => Vec::new(),
        };
        self.pending.push(Pending { due: cx.now.after_ms(call.takes_ms), from, call, before });
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.pending.iter().map(|it| it.due).min()
    }

    pub(super) fn serve(&mut self, cx: Cx, rng: &mut Rng, send: &mut dyn FnMut(NodeId, Message)) {
        while let Some(at) = self.pending.iter().position(|it| it.due <= cx.now) {
            let Pending { from, call, before, .. } = self.pending.remove(at);
            let now_ms = cx.now.0 / 1_000;
            let reply = match call.action {
                Action::PutLock(name) => self.put(Directory::Locks, name, 0, now_ms),
                Action::PutChunk(name, bytes) => self.put(Directory::Chunks, name, bytes, now_ms),
                Action::PutManifest(id, manifest) => {
                    self.manifests.insert(id.clone(), manifest);
                    self.put(Directory::Backups, id, 1, now_ms)
                }
                Action::Get(id) => Reply::Got(self.manifests.get(&id).cloned()),
                Action::Delete(directory, name) => {
                    self.objects[directory as usize].remove(&name);
                    self.manifests.remove(&name);
                    Reply::Done
                }
                Action::List(directory) => Reply::Listed(self.list(directory, before, rng)),
            };
            send(from, Message::Reply { id: call.id, reply });
        }
    }

    fn put(&mut self, directory: Directory, name: String, bytes: u64, modified_ms: u64) -> Reply {
        self.objects[directory as usize].insert(name.clone(), Object { name, bytes, modified_ms });
        Reply::Done
    }

    /// An object that was written or deleted meanwhile may be listed or not.
    fn list(&self, directory: Directory, before: Vec<Object>, rng: &mut Rng) -> Vec<Object> {
        let now = &self.objects[directory as usize];
        let mut listed: Vec<Object> = now.values().cloned().collect();
        listed.retain(|it| before.iter().any(|old| old.name == it.name) || rng.one_in(2));
        listed.extend(before.into_iter().filter(|it| !now.contains_key(&it.name) && rng.one_in(2)));
        listed
    }

    /// Returns the name of an object that a backup lacks.
    pub(super) fn missing<'a>(&self, id: &'a str, manifest: &'a Manifest) -> Option<&'a str> {
        let stored = &self.objects[Directory::Chunks as usize];
        let chunk = manifest.chunks.iter().map(String::as_str).find(|it| !stored.contains_key(*it));
        if self.manifests.contains_key(id) { chunk } else { Some(id) }
    }

    /// Returns a chunk that a prune should have deleted.
    pub(super) fn unused(&self) -> Option<String> {
        let is_used = |hash| self.manifests.values().any(|it| it.chunks.contains(hash));
        let mut stored = self.objects[Directory::Chunks as usize].values();
        stored.find(|it| it.bytes > 1 && !is_used(&it.name)).map(|it| it.name.clone())
    }

    pub(super) fn describe(&self) -> Vec<(&'static str, String)> {
        let names = |objects: &SortedMap<String, Object>| {
            objects.keys().map(|it| it.trim_end_matches('f')).collect::<Vec<_>>().join(" ")
        };
        ["chunks", "backups", "locks"].into_iter().zip(self.objects.iter().map(names)).collect()
    }
}
