//! What the operator knows about the programs of `shop`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;

use tokio::os::Process;
use tokio::sync::Notify;

use crate::plan::Host;
use crate::uploads::Uploads;

/// What the programs of `shop` have done.
#[derive(Default)]
pub struct Shop {
    pub running: BTreeMap<Host, Instance>,
    pub starts: u64,
    /// Whether the last program had the mistyped path.
    pub has_moved: bool,
    /// The host of the last acknowledged commit, and the number of all of them.
    pub last_writer: Host,
    pub commits: u64,
    pub acknowledged: BTreeSet<i64>,
    /// Whether a command has announced a loss since the last recovery.
    pub is_excused: bool,
    /// Whether there has been no commit since a restore, so that only one node may have its data.
    pub is_just_restored: bool,
    pub uploads: Uploads,
    /// The number of release commands that have started.
    pub migrations: u64,
    /// For each zone, the minute up to which the job's occurrences have been used.
    pub job_minutes: [u64; 2],
    /// The visitors' requests that were processed or refused.
    pub requests: BTreeSet<String>,
    /// The credentials of the confined programs that have ended.
    pub former_credentials: Vec<Credentials>,
}

/// A running program.
pub struct Instance {
    /// The request to crash.
    pub crash: Rc<Notify>,
    /// The contents and the `user_version` of its database.
    pub orders: BTreeSet<i64>,
    pub origin: i64,
    /// The directory of its uploads.
    pub directory: Option<PathBuf>,
    pub credentials: Option<Credentials>,
}

impl Shop {
    pub fn check_uploads(&self, host: Host, instance: &Instance) {
        if let Some(directory) = &instance.directory {
            self.uploads.check(host, directory, &instance.orders, self.is_excused);
        }
    }

    /// Checks the uploads of the only running program, and starts again from its data.
    pub fn reset(&mut self) {
        let (host, instance) = self.running.iter().next().expect("a program runs");
        self.check_uploads(*host, instance);
        if let Some(directory) = &instance.directory {
            self.uploads.reset(directory, self.is_excused);
        }
        self.acknowledged = instance.orders.clone();
        self.is_excused = false;
    }
}

/// What one run of the program finds in its environment.
#[derive(Clone)]
pub struct Credentials {
    pub host: Host,
    /// The process that issued the token.
    pub node: Process,
    pub header: String,
    /// The singleton's lock and fencing token.
    pub fence: String,
}
