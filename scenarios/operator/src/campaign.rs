//! Runs plans, each in a process and a directory of its own, and shrinks those that fail.

use std::ops::Range;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::plan::{Features, Plan};
use crate::report::FAILED;

/// The first argument of the process of one run, whose directory has the plan in [`PLAN_FILE`].
pub const ARGUMENT: &str = "--simulate";
pub const PLAN_FILE: &str = "plan.json";

/// Options that the process of a run reads from its environment.
pub const BUG_VARIABLE: &str = "QUORATE_OPERATOR_BUG";
pub const LOG_VARIABLE: &str = "QUORATE_OPERATOR_LOG";

/// The wall-clock limit of a run. Simulated timeouts never fire during a busy loop.
const RUN_TIME_MAX: &str = "5m";

/// A run mostly allocates small blocks, and is too short to return memory.
const MALLOC_OPTIONS: &str = "glibc.malloc.tcache_count=1024:glibc.malloc.top_pad=16777216:\
    glibc.malloc.mmap_threshold=16777216:glibc.malloc.hugetlb=1";

#[derive(clap::Args)]
pub struct Runner {
    /// Activate this planted bug
    #[arg(long, global = true)]
    pub bug: Option<String>,
    /// Include the nodes' logs in the transcript, at this level
    #[arg(long, global = true)]
    log: Option<tracing::Level>,
    /// The number of runs at a time
    #[arg(long, global = true, default_value_t = 2)]
    jobs: usize,
}

pub struct Outcome {
    pub transcript: String,
    /// The violated property and the reason, or the panic.
    pub failure: Option<String>,
}

impl Runner {
    pub fn run(&self, plan: &Plan) -> Outcome {
        // In memory, fsync costs nothing.
        let directory = tempfile::tempdir_in("/dev/shm").expect("/dev/shm is writable");
        std::fs::write(directory.path().join(PLAN_FILE), serialise(plan))
            .expect("the plan is written");
        let mut child = Command::new("timeout");
        child.arg(RUN_TIME_MAX).arg(std::env::current_exe().expect("the binary has a path"));
        child.arg(ARGUMENT).current_dir(&directory).env_clear();
        child.env("GLIBC_TUNABLES", MALLOC_OPTIONS);
        child.envs(self.bug.iter().map(|bug| (BUG_VARIABLE, bug)));
        child.envs(self.log.iter().map(|level| (LOG_VARIABLE, level.as_str())));
        child.envs(std::env::vars_os().filter(|(name, _)| name == crate::coverage::VARIABLE));
        let output = child.output().expect("the binary starts");
        let text = |bytes| {
            String::from_utf8_lossy(bytes).replace(&format!("{}/", directory.path().display()), "")
        };
        let (transcript, stderr) = (text(&output.stdout), text(&output.stderr));
        let failure = (!output.status.success()).then(|| match transcript.split_once(FAILED) {
            Some((_, failure)) => failure.trim().to_owned(),
            None => format!(
                "Crash: {} {}",
                output.status,
                stderr.trim().lines().take(2).collect::<Vec<_>>().join(" ")
            ),
        });
        Outcome { transcript: transcript + &stderr, failure }
    }

    /// Runs seeds until `most` have failed or `time` is up, and returns those that failed.
    pub fn campaign(&self, seeds: Range<u64>, most: usize, time: Duration) -> Vec<u64> {
        let (start, first, state) = (Instant::now(), seeds.start, Mutex::new((seeds, Vec::new())));
        let state = || state.lock().expect("no job panics");
        let next = || {
            Some(state()).filter(|state| state.1.len() < most && start.elapsed() < time)?.0.next()
        };
        std::thread::scope(|scope| {
            for _ in 0..self.jobs {
                scope.spawn(|| {
                    while let Some(seed) = next() {
                        if let Some(failure) = self.run(&Plan::draw(seed)).failure {
                            println!("seed {seed}: {failure}");
                            state().1.push(seed);
                        }
                    }
                });
            }
        });
        let (seeds, failed) = state().clone();
        println!(
            "{} of {} seeds failed, in {:.0?}",
            failed.len(),
            seeds.start - first,
            start.elapsed()
        );
        failed
    }

    /// Removes as much of a plan as possible while the same property fails.
    pub fn shrink(&self, mut plan: Plan) -> Plan {
        let property = |plan: &Plan| Some(self.run(plan).failure?.split(':').next()?.to_owned());
        let wanted = property(&plan);
        let try_edit = |plan: &mut Plan, edit: &dyn Fn(&mut Plan)| {
            let mut smaller = plan.clone();
            edit(&mut smaller);
            let fails = wanted.is_some()
                && serialise(&smaller) != serialise(plan)
                && property(&smaller) == wanted;
            if fails {
                *plan = smaller;
            }
        };
        try_edit(&mut plan, &|plan| plan.drill = None);
        try_edit(&mut plan, &|plan| plan.steps.clear());
        for length in [16, 8, 4, 2, 1, 1] {
            for start in (0..plan.steps.len()).step_by(length).rev() {
                try_edit(&mut plan, &|plan| {
                    drop(plan.steps.drain(start..plan.steps.len().min(start + length)))
                });
            }
        }
        try_edit(&mut plan, &|plan| plan.steps.iter_mut().for_each(|step| step.hasty = false));
        try_edit(&mut plan, &|plan| plan.features.uploads = false);
        try_edit(&mut plan, &|plan| plan.features.confined = false);
        try_edit(&mut plan, &|plan| plan.features.sharing = false);
        try_edit(&mut plan, &|plan| plan.features.deploys = false);
        try_edit(&mut plan, &|plan| plan.features.ingress = false);
        try_edit(&mut plan, &|plan| plan.features.mirror = None);
        try_edit(&mut plan, &|plan| plan.features.slow_elections = false);
        try_edit(&mut plan, &|plan| {
            plan.shop = false;
            plan.features = Features { mirror: plan.features.mirror, ..Features::default() };
        });
        try_edit(&mut plan, &|plan| {
            plan.remote &= plan.features.sharing
                || plan.features.mirror.is_some()
                || plan.steps.iter().any(|step| step.host == crate::plan::REMOTE)
        });
        plan
    }

    /// Prints the transcript of a plan.
    pub fn show(&self, plan: &Plan) -> ExitCode {
        let outcome = self.run(plan);
        print!("{}", outcome.transcript);
        ExitCode::from(u8::from(outcome.failure.is_some()))
    }
}

pub fn serialise(plan: &Plan) -> String {
    let json = serde_json::to_string(plan).expect("a plan serialises");
    json.replace("{\"after_ms\"", "\n{\"after_ms\"") + "\n"
}

pub fn read(file: &Path) -> Result<Plan, String> {
    let text = std::fs::read_to_string(file).map_err(|error| error.to_string());
    let plan = text.and_then(|text| serde_json::from_str(&text).map_err(|error| error.to_string()));
    plan.map_err(|why| format!("{}: {why}", file.display()))
}
