//! Follows the stops that a command has caused: shows their progress, forces them on request, and
//! reports those that did not end cleanly.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use quorate_core::apps::values::Name;
use tokio::time::{Instant, sleep};

use super::force_stop::ForceStop;
use super::status::Status;
use crate::client::output::note;
use crate::client::text::{name_of, plain, short};
use crate::declaration::{Client, Request};
use crate::protocol::app::{AppDoc, StopDoc, StopState};
use crate::protocol::{Code, Failure};
use crate::session::Session;

/// Initial and maximum interval between two reads of the status.
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
/// A stop that ends within this time prints no progress. Later lines are at least as far apart.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// How long to wait for a stop to begin. A move waits for its target, and for `before_move`.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the cluster to answer again.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// A stop that shows no progress for this long gets a hint on how to force it.
const HINT_AFTER: Duration = Duration::from_secs(15);
/// How long to wait for a stop of replicated data that shows no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Args, Clone, Copy, Debug, Default)]
#[group(skip)]
pub(in crate::operations) struct Force {
    /// Kill the program, and do not wait until its last data is replicated; that data may be lost
    #[arg(long)]
    force: bool,
}

#[derive(Args, Clone, Copy, Debug)]
#[group(skip)]
pub(super) struct Wait {
    #[command(flatten)]
    force: Force,
    /// Return once the request is recorded, without waiting for a singleton to stop
    #[arg(long, conflicts_with = "force")]
    no_wait: bool,
}

/// The stops of one application, or of all.
struct Follower<'a> {
    data: &'a Path,
    name: Option<Name>,
    /// The node whose stops `force` applies to, or all.
    node: Option<String>,
    force: bool,
    /// The stops that had ended before the command.
    earlier: Vec<(String, StopDoc)>,
    current: Vec<(String, StopDoc)>,
    changed_at: Instant,
    printed: Vec<String>,
    printed_at: Instant,
    has_hinted: bool,
}

/// Sends a request that only records a stop of `name`, and waits for that stop.
pub(super) async fn request(
    client: &mut Client<'_>,
    name: Name,
    request: Request,
    wait: Wait,
) -> Result<(), Failure> {
    if wait.no_wait {
        return client.ask(request).await;
    }
    let mut follower = Follower::new(client.data, Some(name), None, wait.force).await;
    client.ask(request).await?;
    let mut pause = POLL_INTERVAL.0;
    loop {
        follower.poll().await?;
        if !follower.must_wait()? {
            return follower.report();
        }
        sleep(pause).await;
        pause = (pause * 2).min(POLL_INTERVAL.1);
    }
}

/// Sends a request that waits for its stops by itself: those of `name`, those on `node`, or any.
pub(in crate::operations) async fn accompany(
    client: &mut Client<'_>,
    (name, node): (Option<Name>, Option<String>),
    request: Request,
    force: Force,
) -> Result<(), Failure> {
    let mut follower = Follower::new(client.data, name, node, force).await;
    let result = {
        let following = pin!(async {
            loop {
                sleep(POLL_INTERVAL.1).await;
                if let Err(failure) = follower.poll().await {
                    return failure;
                }
            }
        });
        tokio::select! {
            result = client.ask(request) => result,
            failure = following => Err(failure),
        }
    };
    follower.current = follower.read().await.unwrap_or_default();
    let reported = follower.report();
    result.and(reported)
}

impl<'a> Follower<'a> {
    async fn new(
        data: &'a Path,
        name: Option<Name>,
        node: Option<String>,
        Force { force }: Force,
    ) -> Follower<'a> {
        let mut follower = Follower {
            data,
            name,
            node,
            force,
            earlier: Vec::new(),
            current: Vec::new(),
            changed_at: Instant::now(),
            printed: Vec::new(),
            printed_at: Instant::now(),
            has_hinted: false,
        };
        // The request itself reports why the node or the application cannot be reached.
        follower.earlier = follower.read().await.unwrap_or_default();
        follower.earlier.retain(|(_, stop)| stop.state.is_over());
        follower
    }

    async fn read(&self) -> Result<Vec<(String, StopDoc)>, Failure> {
        let mut session = Session::open(self.data, true).await?;
        let mut stops = Vec::new();
        for app in session.all::<AppDoc>(Status { name: self.name.clone() }).await? {
            stops.extend(app.stops.into_iter().map(|stop| (app.name.clone(), stop)));
        }
        stops.retain(|stop| !self.earlier.contains(stop));
        Ok(stops)
    }

    /// Like `read`, but outlasts an election.
    async fn read_patiently(&self) -> Result<Vec<(String, StopDoc)>, Failure> {
        let until = Instant::now() + ELECTION_TIMEOUT;
        loop {
            match self.read().await {
                Err(failure) if failure.code != Code::NotFound && Instant::now() < until => {
                    sleep(POLL_INTERVAL.1).await;
                }
                result => return result,
            }
        }
    }

    fn unfinished(&self) -> impl Iterator<Item = &(String, StopDoc)> {
        self.current.iter().filter(|(_, stop)| !stop.state.is_over())
    }

    async fn poll(&mut self) -> Result<(), Failure> {
        let (stops, is_removed) = match self.read_patiently().await {
            Ok(stops) => (stops, false),
            Err(failure) if failure.code == Code::NotFound => (Vec::new(), true),
            Err(failure) => {
                let message = format!("the request was made, but its effect is unknown: {failure}");
                return Err(Failure { message, ..failure });
            }
        };
        if std::mem::replace(&mut self.current, stops) != self.current {
            self.changed_at = Instant::now();
        }
        let is_forceable = |(_, it): &(String, StopDoc)| it.at_ms.is_some() && !it.forced;
        if self.force && (is_removed || self.unfinished().any(is_forceable)) {
            let force = ForceStop { name: self.name.clone(), node: self.node.clone() };
            Session::open(self.data, true).await?.call(force).await?;
        }
        self.print_progress();
        Ok(())
    }

    fn print_progress(&mut self) {
        let stopping = self.unfinished().filter(|(_, it)| it.state == StopState::Stopping);
        let lines: Vec<String> = stopping.map(|(name, it)| describe(name, it)).collect();
        if self.printed_at.elapsed() >= QUIET_TIME && lines != self.printed {
            lines.iter().filter(|it| !self.printed.contains(it)).for_each(|it| note(it));
            self.printed = lines;
            self.printed_at = Instant::now();
        }
        let has_data = self.unfinished().any(|(_, it)| it.at_ms.is_some());
        if has_data && !self.has_hinted && self.changed_at.elapsed() >= HINT_AFTER {
            self.has_hinted = true;
            note(
                "the stop waits for the replicas, which `quorate app status` shows. It continues \
                 after Ctrl-C; to give the unreplicated data up, repeat the command with `--force`",
            );
        }
    }

    fn must_wait(&self) -> Result<bool, Failure> {
        let Some((name, stop)) = self.unfinished().next() else { return Ok(false) };
        let waited = self.changed_at.elapsed();
        match stop.state {
            StopState::Requested if waited >= BEGIN_TIMEOUT => {
                note(&format!(
                    "{name} has not begun to stop; the request stays in effect, and `quorate app \
                     status {name}` shows what it waits for"
                ));
                Ok(false)
            }
            StopState::Blocked if !self.force => Err(Failure::failed(describe(name, stop))),
            _ if stop.at_ms.is_some() && waited >= STALL_TIMEOUT => {
                let message = format!(
                    "{}, without progress for {} s. The stop continues: see `quorate app status \
                     {name}`, or repeat the command with `--force`",
                    describe(name, stop),
                    waited.as_secs()
                );
                Err(Failure::new(Code::TimedOut, message))
            }
            _ => Ok(true),
        }
    }

    /// Reports the stops that did not end cleanly. Losing data that was not given up is a failure.
    fn report(&self) -> Result<(), Failure> {
        let mut result = Ok(());
        for (name, stop) in self.current.iter().filter(|(_, it)| it.state.is_over()) {
            if stop.state == StopState::Unreplicated && !stop.forced && result.is_ok() {
                result = Err(Failure::failed(describe(name, stop)));
            } else {
                note(&format!("warning: {}", describe(name, stop)));
            }
        }
        result
    }
}

fn describe(name: &str, stop: &StopDoc) -> String {
    let node = name_of(&stop.node).unwrap_or(short(&stop.node));
    format!("{name} on {node}: {}", plain(&stop.message))
}
