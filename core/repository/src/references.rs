//! Finds the chunks that the manifests refer to.

use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::sorted::SortedSet;

use crate::request::{Answer, Directory, Request, Sequence, Step, Stop, sequence};

/// Can be run repeatedly. A manifest never changes, so each run reads only the new ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct References {
    used: SortedSet<String>,
    listed: SortedSet<String>,
    /// The last of them is being read.
    unread: Vec<String>,
    /// A manifest whose chunks are unknown.
    pub(crate) damaged: Option<String>,
}

impl References {
    pub(crate) fn include(&self, hash: &str) -> bool {
        self.used.contains(hash)
    }
}

impl Sequence for References {
    type Output = ();

    fn step(&mut self, answer: Answer) -> Step<()> {
        match answer {
            Answer::Done => return Step::Ask(Request::List(Directory::Backups)),
            Answer::Listed(manifests) => {
                let ids = manifests.into_iter().map(|it| it.name);
                let is_new = |id: &String| sequence(id).is_some() && self.listed.insert(id.clone());
                self.unread = ids.filter(is_new).collect();
            }
            Answer::Chunks(chunks) => {
                // One that is gone may come back, if its backup repeats the request.
                if let Some(id) = self.unread.pop().filter(|_| chunks.is_empty()) {
                    self.listed.remove(&id);
                }
                self.used.extend(chunks);
            }
            Answer::Damaged => self.damaged = self.unread.pop(),
            _ => return Step::End(Err(Stop::Storage)),
        }
        match self.unread.last() {
            Some(id) => Step::Ask(Request::Read(id.clone())),
            None => Step::End(Ok(())),
        }
    }
}
