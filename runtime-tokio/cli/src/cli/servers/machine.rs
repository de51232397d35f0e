//! A server, as a probe has found it.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use quorate_control::date::now_ms;
use quorate_control::protocol::{Code, Failure};
use serde_json::Value as Json;
use tokio::time::{Instant, sleep};

use crate::cli::remote::contexts::SERVER_DATA;
use crate::cli::remote::ssh::Destination;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub(super) struct Machine {
    pub(super) ssh: Destination,
    facts: BTreeMap<String, String>,
    /// By how many seconds its clock differs from this machine's, at least.
    pub(super) clock_error_s: u64,
    /// The output of `status` and of `cluster status`, or `null`.
    pub(super) status: Json,
    pub(super) cluster: Json,
}

impl Machine {
    pub(super) fn probe(ssh: &Destination) -> Result<Machine, Failure> {
        let began_s = now_ms() / 1_000;
        let printed = ssh.run(include_str!("probe.sh"), &[SERVER_DATA], &mut io::empty())?;
        let pairs = printed.lines().filter_map(|it| it.split_once('='));
        let facts: BTreeMap<String, String> =
            pairs.map(|(key, it)| (key.into(), it.into())).collect();
        let document = |key: &str| facts.get(key).and_then(|it| serde_json::from_str(it).ok());
        let clock_s: u64 = facts.get("clock").and_then(|it| it.parse().ok()).unwrap_or(0);
        Ok(Machine {
            ssh: ssh.clone(),
            clock_error_s: began_s
                .saturating_sub(clock_s)
                .max(clock_s.saturating_sub(now_ms() / 1_000)),
            status: document("status").unwrap_or_default(),
            cluster: document("cluster").unwrap_or_default(),
            facts,
        })
    }

    /// Returns whether `probe.sh` has printed this key.
    pub(super) fn has(&self, key: &str) -> bool {
        self.facts.contains_key(key)
    }

    pub(super) fn fact(&self, key: &str) -> &str {
        self.facts.get(key).map_or("", String::as_str)
    }

    pub(super) fn node(&self) -> Option<&str> {
        self.status["node"].as_str()
    }

    pub(super) fn is_running(&self) -> bool {
        self.status["running"] == true
    }

    /// Returns the ID of its cluster, if its node runs as a member of one.
    pub(super) fn cluster_id(&self) -> Option<&str> {
        self.cluster["cluster"].as_str().filter(|_| self.cluster["role"] != "outside")
    }

    /// Runs a command of the server's own binary, and returns its first document.
    pub(super) fn quorate(&self, arguments: &[&str]) -> Result<Json, Failure> {
        let arguments = [&["--data", SERVER_DATA], arguments].concat();
        let printed = self.ssh.run(r#"exec quorate "$@""#, &arguments, &mut io::empty())?;
        Ok(printed.lines().next().and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default())
    }
}

/// Repeats `attempt` until it succeeds. Its last failure is the reason for a timeout.
pub(super) async fn retry<T>(
    within: Duration,
    mut attempt: impl FnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + within;
    loop {
        match attempt() {
            Err(failure) if Instant::now() >= deadline => {
                return Err(Failure::new(Code::Failed, failure.message));
            }
            Err(_) => sleep(POLL_INTERVAL).await,
            done => return done,
        }
    }
}

/// Applies `work` to all of `items` at once.
pub(super) fn in_parallel<I: Sync, T: Send>(items: &[I], work: impl Fn(&I) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|it| scope.spawn(|| work(it))).collect();
        threads
            .into_iter()
            .map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}
