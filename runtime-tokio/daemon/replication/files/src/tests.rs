//! Two nodes take turns with one archive.

use std::fs::File;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_replication::files::capture::Scope;

use crate::root::stamp;
use crate::{Archiver, Config, create_directory};

mod damage;
mod failover;
mod open_files;
mod standby;
mod stops;
mod warnings;

/// Tests take turns, because a child that one of them is starting holds the open files of all. That
/// would delay the notification of a close.
static TURN: Mutex<()> = Mutex::new(());

struct Pair(tempfile::TempDir, #[expect(dead_code, reason = "a guard")] MutexGuard<'static, ()>);

impl Pair {
    fn new() -> Pair {
        Pair(tempfile::tempdir().unwrap(), TURN.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn config(&self, node: &str) -> Config {
        let state = self.0.path().join(node);
        create_directory(&state.join("data")).unwrap();
        Config {
            directories: vec![("data".into(), state.join("data"))],
            archive: self.0.path().join("archive.db"),
            excluded: vec![state.join("data/main.db")],
            state,
            node: node.into(),
            numeric_owners: false,
        }
    }

    fn start(&self, node: &str) -> Archiver {
        Archiver::start(&self.config(node), &mut |_, _| Ok(())).unwrap()
    }

    fn sh(&self, node: &str, script: &str) -> String {
        let directory = self.config(node).state.join("data");
        let output =
            Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Runs a program, which commits and then loses its machine.
    fn run(&self, node: &str, script: &str) -> String {
        let mut archiver = self.start(node);
        self.sh(node, script);
        archiver.capture(Scope::Closed, &mut |_, _| Ok(())).unwrap();
        while archiver.sweep().unwrap() {}
        archiver.warning()
    }

    fn listing(&self, node: &str) -> String {
        self.sh(node, "find . -printf '%p %y %m %l\\n' -type f -printf '%p %n %T@\\n' -exec cksum {} + | sort")
    }
}

fn flush(archiver: &mut Archiver, file: &File) -> usize {
    let mut read = 0;
    archiver.flush(stamp(&file.metadata().unwrap()).file, None);
    let mut count = |_, bytes| {
        read += bytes;
        Ok(())
    };
    archiver.capture(Scope::Closed, &mut count).unwrap();
    read
}
