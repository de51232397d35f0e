//! The file thread. Each job runs after a random delay, in one step. If it has waited for the disk
//! in production, its results and the next job wait until its records are durable.

use quorate_core::machine::NodeId;
use quorate_core::replication::Record;
use quorate_core::replication::local::{
    AppliedMark, FileJob, Host, Notice, Recovery, ReplicaCommand, ReplicaFile, ReplicaLog,
    ReplicaMachine, Step,
};

use super::SimulatedDatabase;
use super::interface::{Caller, DatabaseEvent, Held};
use crate::node::disk::pages::{Pages, Sums};
use crate::node::disk::{LAST_PART, SimulatedDisk};

/// The usual maximum delay of a job, and that of one job in `SLOW_EVERY`, in microseconds.
const JOB_DELAY_US: u64 = 1_000;
const SLOW_JOB_DELAY_US: u64 = 200_000;
const SLOW_EVERY: u64 = 100;
/// The same for one in `SLOW_READ_EVERY` of the jobs that read the whole file.
const SLOW_READ_DELAY_US: u64 = 2_000_000;
const SLOW_READ_EVERY: u64 = 10;
/// The same for one in `LAG_EVERY` of the changes to a file that lags.
const LAG_US: u64 = 3_000_000;
const LAG_EVERY: u64 = 4;
/// Minimum interval between polls, in microseconds. More frequent ones would only cost steps.
const MIN_POLL_INTERVAL_US: u64 = 250_000;

#[derive(Clone, Debug)]
pub(super) enum Job {
    /// Opens the file and replays these records.
    Open(Option<AppliedMark>, Vec<(u64, Record)>),
    Record(u64, Record),
    Step(Caller, FileJob),
    /// Reads the page checksums, and requests the pages that differ.
    Fetch {
        ticket: u64,
        from: NodeId,
    },
    /// Sends another node the pages that differ from `sums`.
    Serve {
        to: NodeId,
        transfer: u64,
        sums: Sums,
    },
    Put(Caller, Pages),
    Poll,
    Close {
        stopped: bool,
    },
}

/// What a job has completed.
enum Done {
    Job,
    /// A step of an operation, which continues with this one.
    Step(Caller, Step),
    /// The file is closed, or has to be opened again at once.
    File,
}

impl Done {
    fn unless(recovery: Option<Recovery>) -> Done {
        if recovery.is_some() { Done::File } else { Done::Job }
    }
}

impl Host for SimulatedDatabase {
    type Disk = SimulatedDisk;

    fn disk(&mut self) -> &mut SimulatedDisk {
        &mut self.disk
    }

    fn query<T: Send + 'static>(
        &mut self,
        query: impl FnOnce(&ReplicaMachine, &ReplicaLog) -> T + Send + 'static,
    ) -> Result<T, String> {
        self.disk.has_synced = true;
        let logged = self.disk.next_position();
        let open = self.replica();
        open.awaited = logged;
        Ok(query(&open.machine, &open.log))
    }

    fn command(&mut self, command: ReplicaCommand) -> Result<(), String> {
        self.submit(command);
        Ok(())
    }

    fn on_damage(&mut self, _: &str) {
        self.emit(DatabaseEvent::Damaged);
    }

    fn notify(&mut self, notice: Notice<Pages>) {
        match notice {
            Notice::Applied(applied) => {
                let obsolete = self.replica().log.trim(applied);
                self.disk.forget(obsolete);
            }
            // It is published when the job ends.
            Notice::Status(status) => {
                let before = std::mem::replace(&mut self.replica().notified, status.clone());
                assert_ne!(before, status, "a status must be announced only when it changes");
            }
            Notice::Quarantined(_) => {
                assert!(self.disk.is_pruned(), "only the last quarantined files may be retained");
                self.counters.quarantines += 1;
            }
            Notice::UnsyncedCommits => self.counters.warnings += 1,
        }
    }
}

impl SimulatedDatabase {
    pub(in crate::node) fn is_verifying(&self) -> bool {
        let mut jobs = self.open.iter().flat_map(|open| &open.jobs);
        jobs.any(|job| matches!(job, Job::Step(_, FileJob::Verify(_))))
    }

    pub(super) fn schedule_job(&mut self) {
        // A primary's commits wait in the same queue.
        let lags = self.disk.medium.lags && !self.is_attached();
        let Some(open) = &mut self.open else { return };
        if open.job_at.is_none() && !open.is_blocked && !open.jobs.is_empty() {
            let rng = &mut self.disk.rng;
            let limit = match open.jobs[0] {
                Job::Record(..) if lags && rng.below(LAG_EVERY) == 0 => LAG_US,
                Job::Open(..) | Job::Step(_, FileJob::Verify(_) | FileJob::Detach)
                    if rng.below(SLOW_READ_EVERY) == 0 =>
                {
                    SLOW_READ_DELAY_US
                }
                _ if rng.below(SLOW_EVERY) == 0 => SLOW_JOB_DELAY_US,
                _ => JOB_DELAY_US,
            };
            open.job_at = Some(self.cx.now.after_us(1 + rng.below(limit)));
        }
    }

    pub(super) fn run_file_thread(&mut self) {
        let (now, Some(open)) = (self.cx.now, &mut self.open) else { return };
        if open.poll_at.take_if(|at| *at <= now).is_some() {
            if open.jobs.is_empty() && !open.is_blocked {
                open.job_at = Some(now);
            }
            open.jobs.push_front(Job::Poll);
        }
        if open.job_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let job = open.jobs.pop_front().expect("a job was scheduled");
        let mut file = open.file.take().expect("jobs do not nest");
        let (session, polls) = (open.session, matches!(job, Job::Open(..) | Job::Poll));
        self.disk.has_synced = false;
        let reply = match self.run_job(&mut file, job) {
            Ok(Done::Job) => None,
            Ok(Done::Step(caller, step)) => Some((caller, step)),
            Ok(Done::File) => return self.on_closed(Ok(())),
            Err(why) => return self.on_closed(Err(why)),
        };
        let (status, has_synced) = (file.status().clone(), self.disk.has_synced);
        let open = self.replica();
        assert_eq!(open.notified, status, "each change of the status must be announced");
        if polls {
            open.poll_at = Some(now.after_us(file.poll_interval_us().max(MIN_POLL_INTERVAL_US)));
        }
        (open.file, open.is_blocked) = (Some(file), true);
        let reply = reply.map(|(caller, step)| Held::Step(session, caller, step));
        for held in [Held::JobDone(session, status)].into_iter().chain(reply) {
            if has_synced { self.hold(held) } else { self.on_durable(held) }
        }
    }

    fn run_job(&mut self, file: &mut ReplicaFile, job: Job) -> Result<Done, String> {
        match job {
            Job::Open(mark, redo) => {
                return file.start(self, mark, redo.into_iter()).map(Done::unless);
            }
            Job::Record(position, record) => {
                let before = self.disk.details.page_writes;
                file.record(self, position, &record)?;
                // A crash keeps a prefix of the simulated writes, so it cannot show this mistake.
                assert!(
                    self.disk.details.page_writes == before || position < self.replica().awaited,
                    "a change must be durable in the log before it is written to the file"
                );
            }
            Job::Step(caller, job) => {
                let before = self.disk.details.whole_reads;
                let next = file.run(self, job)?;
                self.counters.blocking_reads += self.disk.details.whole_reads - before;
                return Ok(Done::Step(caller, next));
            }
            Job::Fetch { ticket, from } if file.may_fetch().is_ok() => {
                self.request_pages(ticket, from, false);
            }
            Job::Fetch { ticket, .. } => self.on_fetched(ticket, None),
            Job::Serve { to, transfer, sums } => {
                let pages = file.complete(self, |disk, _| disk.gather(&sums));
                self.send_pages(to, transfer, pages.ok());
            }
            // The program starts even if the file could not be replaced.
            Job::Put(caller, new) => {
                return file.put(self, &new).map(|_| Done::Step(caller, Step::Done(Ok(()))));
            }
            Job::Poll => {
                let recovery = file.tick(self, self.cx.now)?;
                if recovery.is_none() && self.is_scrub_due() {
                    file.scrub(self, LAST_PART)?;
                }
                return Ok(Done::unless(recovery));
            }
            Job::Close { stopped } => return file.close(self, stopped).map(|()| Done::File),
        }
        Ok(Done::Job)
    }
}
