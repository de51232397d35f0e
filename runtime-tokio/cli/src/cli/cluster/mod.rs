//! `quorate leader` and `quorate lock`, which acquire a lock ([`hold`]) and run a child process while they hold it
//! ([`child`]).

pub(super) mod args;
pub(super) mod calls;
mod child;
pub(super) mod hold;
mod signals;
mod terminal;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use nix::sys::signal::Signal;
use quorate_core::cluster::Loss;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::input::blob;
use super::output::{note, print_line};
use super::text::{line, short};
use args::{Leader, Lock};
use calls::{BEST_EFFORT_TIMEOUT, REQUEST_TIMEOUT, RETRY, millis};
use child::Child;
use hold::{CampaignOutcome, CampaignParams, Candidacy, HeldLock, campaign};
use quorate_control::protocol::cluster::HolderDoc;
use quorate_control::protocol::{Blob, Code, Failure};
use quorate_units::format_millis;
use signals::Signals;

/// Runs `quorate leader`.
pub(super) async fn lead(data: &Path, leader: Leader, json: bool) -> Result<ExitCode, Failure> {
    let Leader { name, priority, value, ttl, grace, run } = leader;
    let wanted = CampaignParams { name: blob(name), value: blob(value), priority, ttl };
    let reporter = Reporter { json, to_stdout: run.is_empty() };
    hold_and_run(data, wanted, None, &run, grace, &reporter).await
}

/// Runs `quorate lock`.
pub(super) async fn lock(data: &Path, lock: Lock, json: bool) -> Result<ExitCode, Failure> {
    let Lock { name, ttl, wait, grace, run } = lock;
    let wanted = CampaignParams { name: blob(name), value: Blob::default(), priority: 0, ttl };
    let reporter = Reporter { json, to_stdout: false };
    hold_and_run(data, wanted, Some(wait), &run, grace, &reporter).await
}

/// Acquires the lock, runs `command` (if not empty) while holding it, and releases the lock.
async fn hold_and_run(
    data: &Path,
    wanted: CampaignParams,
    wait: Option<Duration>,
    command: &[OsString],
    grace: Duration,
    reporter: &Reporter,
) -> Result<ExitCode, Failure> {
    let mut signals = Signals::new()?;
    let hold = match acquire(data, wanted, wait, &mut signals, reporter).await? {
        Ok(hold) => hold,
        Err(signal) => return Ok(signal_exit_code(signal)),
    };
    if wait.is_none()
        && let Err(failure) = reporter.leading(&hold)
    {
        release_lock(hold, Loss::Released).await;
        return Err(failure);
    }
    if command.is_empty() {
        return hold_until_signal(hold, &mut signals).await;
    }
    let environment = [
        ("QUORATE_NAME", OsString::from_vec(hold.name().0.clone())),
        ("QUORATE_TOKEN", hold.token.to_string().into()),
        ("QUORATE_LEASE", hold.lease().to_string().into()),
        // A `quorate` call in the command must reach the same node.
        ("QUORATE_DATA", std::path::absolute(data).unwrap_or_else(|_| data.to_owned()).into()),
    ];
    let mut child = match Child::start(command, &environment) {
        Ok(child) => child,
        Err(failure) => {
            release_lock(hold, Loss::Released).await;
            return Err(failure);
        }
    };
    match supervise(&mut child, &hold, &mut signals, grace).await? {
        Ok(status) => {
            // Kill leftover processes in the group, which would otherwise keep running under the
            // next holder.
            child.signal(Signal::SIGKILL);
            release_lock(hold, Loss::Released).await;
            Ok(child.exit(status))
        }
        Err(loss) => {
            stop(&mut child, &hold, loss, grace).await;
            let failure = lost(&hold, loss, "; the command was stopped");
            release_lock(hold, loss).await;
            Err(failure)
        }
    }
}

/// Waits until the command exits or the lock is lost, forwarding signals to the command. Kills the
/// command if it is still running `grace` after a SIGTERM.
async fn supervise(
    child: &mut Child,
    hold: &HeldLock,
    signals: &mut Signals,
    grace: Duration,
) -> Result<Result<ExitStatus, Loss>, Failure> {
    let mut lost = std::pin::pin!(hold.lost(hold.margin(grace)));
    let mut kill_at = None;
    loop {
        tokio::select! {
            biased;
            loss = &mut lost => return Ok(Err(loss)),
            status = child.wait(|| !hold.is_expired()) => return status.map(Ok),
            signal = signals.next() => {
                child.signal(signal);
                if signal == Signal::SIGTERM {
                    kill_at.get_or_insert_with(|| Instant::now() + grace);
                }
            }
            () = sleep_until_deadline(kill_at) => {
                child.signal(Signal::SIGKILL);
                kill_at = None;
            }
        }
    }
}

/// Waits until the lock is acquired. Returns `Ok(Err(signal))` if a signal interrupted the wait.
async fn acquire(
    data: &Path,
    wanted: CampaignParams,
    wait: Option<Duration>,
    signals: &mut Signals,
    reporter: &Reporter,
) -> Result<Result<HeldLock, Signal>, Failure> {
    let deadline = wait.map(|wait| Instant::now() + wait);
    loop {
        let campaign = tokio::select! {
            biased;
            // A campaign that is interrupted here is cleaned up when its lease expires.
            signal = signals.end() => return Ok(Err(signal)),
            campaign = campaign_with_retry(data, &wanted, deadline, reporter) => campaign?,
        };
        let (candidacy, before) = match campaign {
            CampaignOutcome::Held(hold) if hold.is_valid() => return Ok(Ok(hold)),
            // The lease expired before the reply arrived, so the lock may already have another
            // holder.
            CampaignOutcome::Held(HeldLock { candidacy, .. }) => {
                candidacy.leave().await;
                if deadline.is_some_and(|until| until <= Instant::now()) {
                    return Err(wait_timed_out(&candidacy, &wanted.name, wait).await);
                }
                continue;
            }
            CampaignOutcome::Queued(candidacy, before) => (candidacy, before),
        };
        if wait != Some(Duration::ZERO) {
            reporter.waiting(&candidacy, &wanted.name, before).await;
        }
        let result = tokio::select! {
            biased;
            signal = signals.end() => Err(Ok(signal)),
            granted = candidacy.granted() => Ok(granted),
            () = sleep_until_deadline(deadline) => Err(Err(wait_timed_out(&candidacy, &wanted.name, wait).await)),
        };
        match result {
            Ok(Ok(token)) => return Ok(Ok(candidacy.hold(token))),
            // Losing the lease also loses the position in the queue, so campaign again.
            Ok(Err(loss)) => {
                tracing::info!(%loss, "lost the position in the queue");
                if loss == Loss::SteppedDown {
                    candidacy.leave().await;
                }
            }
            Err(why) => {
                candidacy.leave().await;
                return why.map(Err);
            }
        }
    }
}

/// Campaigns for the lock. If this node or the quorum is unreachable, retries until `deadline`,
/// just as it would wait for another holder.
async fn campaign_with_retry(
    data: &Path,
    wanted: &CampaignParams,
    deadline: Option<Instant>,
    reporter: &Reporter,
) -> Result<CampaignOutcome, Failure> {
    let mut silent = false;
    loop {
        // Shorten the request timeout for a short wait, so that the user learns sooner why there is
        // no reply.
        let left = deadline
            .map_or(REQUEST_TIMEOUT, |until| until.saturating_duration_since(Instant::now()));
        let limit = left.clamp(BEST_EFFORT_TIMEOUT, REQUEST_TIMEOUT);
        match campaign(data, wanted.clone(), limit).await {
            Err(failure)
                if failure.code == Code::Unreachable
                    && deadline.is_none_or(|until| Instant::now() < until) =>
            {
                if !silent {
                    reporter.unreachable(&wanted.name, &failure);
                    silent = true;
                }
                sleep(RETRY).await;
            }
            result => return result,
        }
    }
}

async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(until) => sleep_until(until).await,
        None => std::future::pending().await,
    }
}

/// Builds the timeout error: how long the command waited, and the current holder or why it is
/// unknown.
async fn wait_timed_out(candidacy: &Candidacy, name: &Blob, wait: Option<Duration>) -> Failure {
    let holder = candidacy.holder().await;
    let name = line(name);
    let waited = format_millis(millis(wait.unwrap_or_default()));
    let timed_out = |who: &str| format!("timed out after {waited} waiting for `{name}`: {who}");
    let who = match holder {
        Ok(Some(holder)) => {
            let HolderDoc { node, token, .. } = holder;
            format!("{} holds it, token {token}", short(&node))
        }
        Err(failure) if failure.code == Code::Unreachable => {
            return Failure { message: timed_out(&failure.message), ..failure };
        }
        _ => "the holder is unknown".to_owned(),
    };
    Failure::new(Code::TimedOut, timed_out(&who))
}

/// Holds the lock, without a command, until a signal arrives or the lock is lost.
async fn hold_until_signal(hold: HeldLock, signals: &mut Signals) -> Result<ExitCode, Failure> {
    let ended = tokio::select! {
        biased;
        loss = hold.lost(Duration::ZERO) => Err(loss),
        signal = signals.end() => Ok(signal),
    };
    match ended {
        Ok(_) => {
            release_lock(hold, Loss::Released).await;
            Ok(ExitCode::SUCCESS)
        }
        Err(loss) => {
            let failure = lost(&hold, loss, "");
            release_lock(hold, loss).await;
            Err(failure)
        }
    }
}

/// Stops the command. Kills it immediately if the lock may already have another holder. Otherwise
/// allows a graceful exit for up to `grace`, but never past the lease's local deadline.
async fn stop(child: &mut Child, hold: &HeldLock, loss: Loss, grace: Duration) {
    // If this process was suspended past the lease's deadline, there is no time for a graceful
    // exit.
    if loss != Loss::Taken && !hold.is_expired() {
        child.signal(Signal::SIGTERM);
        // A stopped process handles SIGTERM only after it is continued.
        child.signal(Signal::SIGCONT);
        tokio::select! {
            biased;
            _ = timeout(grace, child.wait(|| !hold.is_expired())) => {}
            () = hold.expired() => {}
        }
    }
    // Kill the whole process group, including any processes that the command started.
    child.signal(Signal::SIGKILL);
    let _ = child.wait(|| false).await;
}

/// Releases the lock after the command has stopped, unless it has been taken over. Gives up when
/// the lease expires.
async fn release_lock(hold: HeldLock, loss: Loss) {
    if loss == Loss::Taken {
        return;
    }
    tokio::select! {
        biased;
        released = hold.release() => if let Err(failure) = released {
            tracing::info!(%failure, "cannot release the lock; it is released when the lease expires");
        },
        () = hold.expired() => {}
    }
}

fn lost(hold: &HeldLock, loss: Loss, and: &str) -> Failure {
    let (name, token) = (line(hold.name()), hold.token);
    let message = format!("lost `{name}` (token {token}): {loss}{and}");
    let why = match loss {
        Loss::Expired => "expired",
        Loss::Zombie => "zombie",
        Loss::Released => "released",
        Loss::SteppedDown => "stepped_down",
        Loss::Taken => "taken",
    };
    Failure::new(Code::Lost, message).with("token", token).with("loss", why)
}

fn signal_exit_code(signal: Signal) -> ExitCode {
    ExitCode::from(128 + u8::try_from(signal as i32).unwrap_or(0))
}

/// Prints the progress of `leader` and `lock`: on stdout, or on stderr if stdout belongs to the
/// command.
struct Reporter {
    json: bool,
    to_stdout: bool,
}

impl Reporter {
    fn leading(&self, hold: &HeldLock) -> Result<(), Failure> {
        let (name, token, lease) = (hold.name(), hold.token, hold.lease());
        let document = serde_json::json!({
            "event": "holding", "name": name, "token": token, "lease": lease,
        });
        self.emit(&document, &format!("leading `{}`, token {token}", line(name)))
    }

    async fn waiting(&self, candidacy: &Candidacy, name: &Blob, before: u32) {
        // Naming the holder is informational. If the lookup fails, keep waiting without a message.
        let Ok(Some(holder)) = candidacy.holder().await else { return };
        let document = serde_json::json!({
            "event": "waiting", "name": name, "before": before, "holder": holder,
        });
        let others = match before {
            0 => String::new(),
            n => format!("; {n} other candidates are ahead"),
        };
        let (name, node) = (line(name), short(&holder.node));
        let token = holder.token;
        let text = format!("waiting for `{name}`: {node} holds it, token {token}{others}");
        // Ignore a write error here: the later "leading" message fails in the same way and ends the
        // command.
        let _ = self.emit(&document, &text);
    }

    /// Reports that the node or quorum is unreachable. Always uses stderr, because this is a
    /// diagnostic rather than a change of the lock's state.
    fn unreachable(&self, name: &Blob, failure: &Failure) {
        let why = &failure.message;
        if self.json {
            let document = serde_json::json!({ "event": "unreachable", "name": name, "why": why });
            note(&document.to_string());
        } else {
            note(&format!("waiting for `{}`: {why}", line(name)));
        }
    }

    fn emit(&self, document: &serde_json::Value, text: &str) -> Result<(), Failure> {
        let text = if self.json { document.to_string() } else { text.to_owned() };
        match self.to_stdout {
            true => print_line(&text),
            false => {
                note(&text);
                Ok(())
            }
        }
    }
}
