//! Failing health checks, and dependencies between applications.
//!
//! Properties: an instance that fails enough consecutive health checks is restarted promptly; one
//! that fails only occasionally is not; and no application starts before its dependencies have a
//! ready instance.

use quorate_core::apps::definition::Check;
use quorate_core::apps::values::Span;
use quorate_sim::trial::Named;
use quorate_sim::{HostCx, Plan, Rng, SimTime, ms, scenarios};

use super::kind::{HealthBehaviour, Kind, SINGLE};
use super::plans::begun;
use super::{Act, Apps, Command, Name};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "apps", Apps;
    app_ill "health checks fail permanently or occasionally, and other applications depend on the affected ones" ["health checks fail permanently", "health check fails once", "health check result received", "waits"];
};

/// The health check settings of all applications.
pub(super) const CHECK: Check = Check { every: Span(1_000), within: Span(500), failures: 3 };
/// Deadline for a program to exit after its last permitted health check failure.
const ENDS_US: u64 = ms(1_500);
/// How long nodes may still consider an instance ready after it has died.
const KNOWN_US: u64 = ms(6_000);

/// Health check state of one program.
#[derive(Clone, Debug, Default)]
pub(super) struct HealthState {
    next: SimTime,
    /// Number of consecutive failed checks.
    missed: u32,
    /// When the program starts to fail every check.
    ill: Option<SimTime>,
}

impl Apps {
    /// Runs the health checks that are due on `node`.
    pub(super) fn run_health_checks(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let now = cx.now();
        for at in 0..self.programs.len() {
            let program = &self.programs[at];
            let (app, run) = (program.app.clone(), program.run);
            let pulse = self.kind(&app).pulse;
            let is_asked = program.node == node && program.ready.is_some_and(|it| it <= now);
            if pulse == HealthBehaviour::None || !is_asked || program.health.next > now {
                continue;
            }
            let health = &mut self.programs[at].health;
            health.next = now.after_us(ms(CHECK.every.0));
            let answers = match pulse {
                HealthBehaviour::Stops => {
                    let healthy = now >= SimTime::secs(40);
                    let after_us = ms(1_000 + cx.rng().below(12_000));
                    healthy || now < *health.ill.get_or_insert(now.after_us(after_us))
                }
                _ => health.missed >= CHECK.failures - 1 || cx.rng().below(2) == 0,
            };
            health.missed = if answers { 0 } else { health.missed + 1 };
            if !answers {
                let mark = ["health check fails once", "health checks fail permanently"];
                cx.mark(mark[usize::from(pulse == HealthBehaviour::Stops)]);
            }
            let late = health.missed.saturating_sub(CHECK.failures);
            if ms(u64::from(late) * CHECK.every.0) > ENDS_US {
                let why = format!(
                    "an unhealthy instance must be restarted: {app} has failed {} consecutive \
                     health checks and still runs",
                    health.missed
                );
                return cx.fail(why);
            }
            let answer = if answers { Ok(()) } else { Err("no answer".to_owned()) };
            cx.command_after(ms(2), Command::Asked { app, run, answer });
        }
    }

    /// Checks that all dependencies of `app` were ready recently.
    pub(super) fn may_start(&self, app: &Name, now: SimTime) -> Result<(), String> {
        let mut others = self.kind(app).after.iter().copied().map(Apps::name);
        others.try_for_each(|other| match self.served.get(&other) {
            _ if self.is_unsteady => Ok(()),
            Some(last) if now.0 - last.0 < KNOWN_US => Ok(()),
            last => Err(format!(
                "an application must not start before its dependencies are ready: {app} starts, \
                 but {other} was last ready at {last:?}"
            )),
        })
    }
}

fn app_ill(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app ill", 0);
    let kinds = [
        Kind { pulse: HealthBehaviour::Stops, ..SINGLE },
        // Runs on every node, so it never moves.
        Kind { pool: Some(3), pulse: HealthBehaviour::Misses, ..SINGLE },
        Kind { after: &[0, 1], ..SINGLE },
    ];
    let mut plan = begun(&kinds, 45);
    for _ in 0..3 {
        let at = SimTime::ms(6_000 + rng.below(30_000));
        plan = plan.op(at, 0, Act::Restart(if rng.below(2) == 0 { 0 } else { 2 }));
    }
    (Apps::new(3, &kinds), plan)
}
