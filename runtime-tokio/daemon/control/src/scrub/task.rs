//! The scrubber's task. It alone runs steps, so no two repairs of one file overlap.

use std::path::Path;
use std::time::Duration;

use quorate_core::content::scrub::{MAX_STEP_BYTES, Pace, retry_ms};
use quorate_runtime_tokio::disk::damage::{Finding, take_reports};
use quorate_runtime_tokio::node::data_dir::outdate_copies;
use quorate_runtime_tokio::scrub::{Cursor, guard_key, guard_state_files};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{info, warn};

use super::units::Units;
use crate::audit;
use crate::date::now_ms;
use crate::handles::{NodeHandles, blocking};
use crate::protocol::properties::Audit;
use crate::protocol::scrub::{DamageDoc, DamageState, PassDoc, ScrubReportDoc};
use crate::scrub_state::{Outcome, Place, Request, Scrubber};

/// Interval between looks at what other parts of the node have found, and at the small files.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum interval between two saves of a pass's progress.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// How long a requested pass waits for its repairs to end.
const REPAIR_PATIENCE: Duration = Duration::from_secs(15);
/// Time that is left for sending a report before the node restarts.
const REPORT_TIME: Duration = Duration::from_millis(200);
/// Number of characters of a hash in a path that an audit record keeps. It redacts longer words.
const HASH_CHARS: usize = 10;

struct Task {
    handles: NodeHandles,
    scrubber: Scrubber,
    units: Units,
    /// The earliest time for the next background step.
    step_at: Instant,
    upkeep_at: Instant,
    saved_at: Instant,
    retry_at: Instant,
    /// The number of checks of the unrepaired files since the last of them was found.
    retries: u32,
    /// The file whose repair needs a restart.
    restart_for: Option<String>,
}

/// Scrubs the node's files until a repair needs it to restart. Returns the damaged file.
pub async fn serve(handles: NodeHandles) -> String {
    let scrubber = handles.scrubber.clone().expect("a running node has a scrubber");
    let mut inbox = scrubber.take_inbox().expect("one task serves the scrubber");
    let now = Instant::now();
    let delay = Duration::from_millis(scrubber.pace().map_or(0, |pace| pace.start_delay_ms()));
    let mut task = Task {
        units: Units::of(&handles),
        handles,
        scrubber,
        step_at: now + delay,
        upkeep_at: now,
        saved_at: now,
        retry_at: now,
        retries: 0,
        restart_for: None,
    };
    loop {
        tokio::select! {
            biased;
            // The client may have gone.
            Some(request) = inbox.recv() => match request {
                Request::Pass(since_ms, answer) => drop(answer.send(task.run_pass(since_ms).await)),
                Request::Recheck(outcome, _until_done) => {
                    task.upkeep().await;
                    task.retry(outcome).await;
                }
            },
            () = sleep_until(task.deadline()) => task.tick().await,
        }
        if let Some(file) = task.restart_for.take() {
            sleep(REPORT_TIME).await;
            return file;
        }
    }
}

/// Gives the small files of the node in `data` their spare copies, and restores damaged ones. The
/// caller must have the directory open.
pub fn prepare(data: &Path) {
    guard_key(data);
    guard_state_files(data);
    // This also writes the spare of `instance`, now that there is a directory for it.
    outdate_copies(data);
}

impl Task {
    fn deadline(&self) -> Instant {
        let state = self.scrubber.state();
        let step_at = state.status.current.map(|_| self.step_at);
        let retry_at = (!state.open.is_empty()).then_some(self.retry_at);
        step_at.into_iter().chain(retry_at).fold(self.upkeep_at, Instant::min)
    }

    async fn tick(&mut self) {
        if self.upkeep_at <= Instant::now() {
            self.upkeep().await;
        }
        if self.retry_at <= Instant::now() {
            self.retry(Outcome::Intact).await;
        }
        if let Some(pace) = self.scrubber.pace().filter(|_| self.step_at <= Instant::now()) {
            self.continue_pass(pace).await;
        }
    }

    /// Takes over the damage that was found outside a pass.
    async fn upkeep(&mut self) {
        let data = self.handles.data.clone();
        let reports = blocking(move || {
            guard_state_files(&data);
            Ok(take_reports(&data))
        });
        for finding in reports.await.unwrap_or_default() {
            let place = Place { unit: self.name(&finding.file), cursor: Cursor::default() };
            self.record(&finding, &place).await;
        }
        let (findings, place) = self.units.news().await;
        self.record_all(&findings, false, &place).await;
        if self.units.has_repaired() {
            self.retry_at = Instant::now();
        }
        for place in self.units.suspects() {
            let is_same =
                |open: &Place| (&open.unit, &open.cursor.item) == (&place.unit, &place.cursor.item);
            let is_known = self.scrubber.state().open.iter().any(|(_, open)| is_same(open));
            if !is_known {
                self.step(&place, MAX_STEP_BYTES, &mut PassDoc::default()).await;
            }
        }
        self.upkeep_at = Instant::now() + UPKEEP_INTERVAL;
    }

    /// Repeats the steps that found the files which are not yet repaired.
    async fn retry(&mut self, outcome: Outcome) {
        let open = self.scrubber.state().open.clone();
        for (file, place) in open {
            let Ok(step) = self.units.step(&place, MAX_STEP_BYTES).await else { continue };
            let is_damaged = step.findings.iter().any(|finding| self.name(&finding.file) == file);
            if !is_damaged && !step.is_recovering {
                let is_abandoned = self.units.is_abandoned(&file);
                let outcome = if is_abandoned { Outcome::ApplicationRemoved } else { outcome };
                let closed = self.scrubber.state().close(&file, outcome, now_ms());
                self.announce(closed).await;
            }
            self.record_all(&step.findings, step.needs_restart, &place).await;
        }
        self.retries = self.retries.saturating_add(1);
        self.retry_at = Instant::now() + Duration::from_millis(retry_ms(self.retries));
    }

    /// Runs the next step of the background pass, or begins one if that is due.
    async fn continue_pass(&mut self, pace: Pace) {
        let (status, place) = (self.scrubber.status(), self.scrubber.state().place.clone());
        let began = Instant::now();
        let (mut pass, place) = match status.current {
            Some(pass) => (pass, place),
            None if pace.is_due(status.last.map(|last| last.started_ms), now_ms()) => {
                let pass = PassDoc { started_ms: now_ms(), ..PassDoc::default() };
                (pass, self.units.after(None).await.unwrap_or_default())
            }
            None => return,
        };
        let before = pass.bytes;
        let next = self.step(&place, pace.step_bytes(), &mut pass).await;
        let busy_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.step_at =
            Instant::now() + Duration::from_micros(pace.pause_us(pass.bytes - before, busy_us));
        let Some(next) = next else {
            self.finish(pass).await;
            return;
        };
        {
            let mut state = self.scrubber.state();
            (state.status.current, state.place) = (Some(pass), next);
        }
        if self.saved_at.elapsed() >= SAVE_INTERVAL {
            self.save().await;
        }
    }

    /// Runs a whole pass at full speed, in place of the background one.
    async fn run_pass(&mut self, since_ms: Option<u64>) -> ScrubReportDoc {
        let mut pass = PassDoc { started_ms: now_ms(), ..PassDoc::default() };
        self.upkeep().await;
        let mut next = self.units.after(None).await;
        while let Some(place) = next {
            next = self.step(&place, MAX_STEP_BYTES, &mut pass).await;
        }
        self.upkeep().await;
        let deadline = Instant::now() + REPAIR_PATIENCE;
        while self.restart_for.is_none() && Instant::now() < deadline {
            self.retry(Outcome::Intact).await;
            if self.scrubber.status().damage.iter().all(|it| it.state != DamageState::Repairing) {
                break;
            }
            sleep(Duration::from_millis(retry_ms(0))).await;
        }
        let pass = self.finish(pass).await;
        let (mut damage, since_ms) =
            (self.scrubber.status().damage, since_ms.unwrap_or(pass.started_ms));
        damage.retain(|it| it.state != DamageState::Repaired || it.changed_ms >= since_ms);
        ScrubReportDoc { pass, damage, restarting: self.restart_for.is_some() }
    }

    /// Runs one step of `pass`. Returns where the next one begins, or `None` at the end.
    async fn step(&mut self, place: &Place, budget: u64, pass: &mut PassDoc) -> Option<Place> {
        let step = self.units.step(place, budget).await.unwrap_or_else(|error| {
            warn!(unit = place.unit, %error, "cannot scrub this part of the data directory");
            pass.skipped += 1;
            Default::default()
        });
        pass.bytes += step.bytes;
        if step.is_skipped {
            pass.skipped += 1;
        }
        self.scrubber.state().status.bytes += step.bytes;
        self.record_all(&step.findings, step.needs_restart, place).await;
        match step.next {
            Some(cursor) => Some(Place { unit: place.unit.clone(), cursor }),
            None => self.units.after(Some(&place.unit)).await,
        }
    }

    async fn finish(&mut self, pass: PassDoc) -> PassDoc {
        let pass = PassDoc { finished_ms: Some(now_ms()), ..pass };
        info!(bytes = pass.bytes, "scrubbed the data directory");
        {
            let status = &mut self.scrubber.state().status;
            (status.last, status.current) = (Some(pass), None);
        }
        self.save().await;
        pass
    }

    async fn record_all(&mut self, findings: &[Finding], needs_restart: bool, place: &Place) {
        for finding in findings {
            self.record(finding, place).await;
        }
        if needs_restart {
            self.restart_for = Some(place.unit.clone());
        }
    }

    async fn record(&mut self, finding: &Finding, place: &Place) {
        let file = self.name(&finding.file);
        let changed = self.scrubber.state().record(&file, finding, place, now_ms());
        if changed.is_some() {
            self.retries = 0;
            self.retry_at = Instant::now() + Duration::from_millis(retry_ms(0));
        }
        self.announce(changed).await;
    }

    /// Logs, audits and saves a change in the state of a damaged file.
    async fn announce(&mut self, damage: Option<DamageDoc>) {
        let Some(damage) = damage else { return };
        let DamageDoc { file, problem, state, remedy, .. } = &damage;
        warn!(file, problem, state = state.as_str(), "damaged file: {remedy}");
        let action = match state {
            DamageState::Repaired => "repair damage",
            DamageState::Repairing | DamageState::Unrepaired => "find damage",
        };
        let shorten = |part: &str| match part.len() > 3 * HASH_CHARS {
            true => part.chars().take(HASH_CHARS).chain(['…']).collect(),
            false => part.to_owned(),
        };
        let file: Vec<String> = file.split('/').map(shorten).collect();
        let subject = format!("{}: {problem}", file.join("/"));
        audit::log(&self.handles, Audit { action, subject, frequent: false }).await;
        self.save().await;
    }

    async fn save(&mut self) {
        let scrubber = self.scrubber.clone();
        // Saving logs its own errors.
        let _ = tokio::task::spawn_blocking(move || scrubber.save()).await;
        self.saved_at = Instant::now();
    }

    fn name(&self, file: &Path) -> String {
        file.strip_prefix(&self.handles.data).unwrap_or(file).display().to_string()
    }
}
