//! `quorate scrub`: has the running node verify and repair all of its files now.

use std::path::Path;
use std::time::Duration;

use quorate_control::operations::node::{Scrub, Status};
use quorate_control::protocol::scrub::{DamageState, ScrubReportDoc};
use quorate_control::protocol::{Code, Failure};
use quorate_control::session::Session;
use tokio::time::{Instant, sleep};

use super::output::Output;

/// How long a node may take to restart for a repair.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between attempts to reach it meanwhile.
const RESTART_POLL: Duration = Duration::from_millis(300);
/// Interval at which the disk is checked during a pass.
const DISK_POLL: Duration = Duration::from_secs(5);

/// Prints the report of a pass. Fails if a file is still damaged.
pub(super) async fn run(data: &Path, output: &mut Output) -> Result<(), Failure> {
    let mut report = tokio::select! {
        report = request_pass(data, None) => report?,
        failure = await_hung_disk(data) => return Err(failure),
    };
    let (since_ms, deadline) = (report.pass.started_ms, Instant::now() + RESTART_TIMEOUT);
    while report.restarting && Instant::now() < deadline {
        sleep(RESTART_POLL).await;
        match request_pass(data, Some(since_ms)).await {
            Ok(next) => report = next,
            Err(failure) if failure.code == Code::Unreachable || failure.unanswered => {}
            Err(failure) => return Err(failure),
        }
    }
    let left = report.damage.iter().filter(|it| it.state != DamageState::Repaired).count();
    let skipped = report.pass.skipped;
    output.print(report)?;
    output.end()?;
    match (left, skipped) {
        (0, 0) => Ok(()),
        (0, _) => Err(Failure::failed(
            "some files could not be read: see `quorate doctor` and the node's log",
        )),
        _ => {
            let message = format!("files that are still damaged: {left}; the node keeps trying");
            Err(Failure::storage(message))
        }
    }
}

/// Returns once the node reports a hung disk, on which the scrub would never finish.
async fn await_hung_disk(data: &Path) -> Failure {
    loop {
        sleep(DISK_POLL).await;
        let ask = async {
            let mut session = Session::open_soon(data, true).await?;
            session.call(Status { quick: true }).await
        };
        // The pass reports any other failure.
        if let Err(failure @ Failure { code: Code::TimedOut, .. }) = ask.await {
            return failure;
        }
    }
}

async fn request_pass(data: &Path, since_ms: Option<u64>) -> Result<ScrubReportDoc, Failure> {
    let mut session = Session::open_soon(data, true).await?;
    session.call(Scrub { since_ms }).await
}
