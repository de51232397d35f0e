//! Replaces `watch` on systems without inotify.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use quorate_replication::files::Path;
use quorate_replication::files::capture::Change;

#[derive(Debug)]
pub(crate) enum Watcher {}

impl Watcher {
    pub(crate) fn new(_: Vec<PathBuf>) -> io::Result<Watcher> {
        Err(io::Error::other("directories can be replicated only on Linux"))
    }

    pub(crate) fn add(&mut self, _: &File, _: &[u8]) -> io::Result<()> {
        match *self {}
    }

    pub(crate) fn follow(
        &mut self,
        _: &crate::root::Location,
        _: (u64, u64),
        _: &[u8],
        _: bool,
    ) -> io::Result<()> {
        match *self {}
    }

    pub(crate) fn path_of(&self, _: (u64, u64)) -> Option<&Path> {
        match *self {}
    }

    pub(crate) fn followed(&self) -> std::collections::BTreeSet<(u64, u64)> {
        match *self {}
    }

    pub(crate) fn poll(
        &mut self,
        _: &mut crate::history::History,
    ) -> io::Result<Option<Vec<(Path, Change)>>> {
        match *self {}
    }
}

pub(crate) fn await_notifications(_: &File) {}
