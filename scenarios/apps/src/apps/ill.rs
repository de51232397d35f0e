//! Programs that do not answer, and programs that wait for others.
//!
//! What must hold: whoever has not answered often enough is started anew, soon; whoever misses an answer now and then is
//! left alone; and nothing starts before what it needs is ready somewhere.

use quorate_core::apps::definition::Check;
use quorate_core::apps::words::Span;
use quorate_sim::trial::Named;
use quorate_sim::{HostCx, Plan, Rng, SimTime, ms, scenarios};

use super::kind::{Kind, Pulse, SINGLE};
use super::plans::begun;
use super::{Act, Apps, Command, Name};

pub(crate) static SCENARIOS: [Named; 1] = scenarios! { "apps", Apps;
    app_ill "programs answer no more, or not always, and others wait for them" ["does not answer", "misses an answer", "asked how it is", "waits"];
};

/// How programs are asked.
pub(super) const CHECK: Check = Check { every: Span(1_000), within: Span(500), failures: 3 };
/// Whoever is told after the last answer that is lacking has ended by then.
const ENDS_US: u64 = ms(1_500);
/// What was ready somewhere is known to be so for as long, though it has died since.
const KNOWN_US: u64 = ms(6_000);

/// What is known of a program that is asked.
#[derive(Clone, Debug, Default)]
pub(super) struct Answers {
    next: SimTime,
    /// In a row.
    missed: u32,
    /// From when on it answers no more.
    ill: Option<SimTime>,
}

impl Apps {
    /// Asks the programs of a node how they are.
    pub(super) fn ask(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let now = cx.now();
        for at in 0..self.programs.len() {
            let program = &self.programs[at];
            let (app, run) = (program.app.clone(), program.run);
            let pulse = self.kind(&app).pulse;
            let is_asked = program.node == node && program.ready.is_some_and(|it| it <= now);
            if pulse == Pulse::None || !is_asked || program.asked.next > now {
                continue;
            }
            let asked = &mut self.programs[at].asked;
            asked.next = now.after_us(ms(CHECK.every.0));
            let answers = match pulse {
                Pulse::Stops => {
                    let healthy = now >= SimTime::secs(40);
                    let after_us = ms(1_000 + cx.rng().below(12_000));
                    healthy || now < *asked.ill.get_or_insert(now.after_us(after_us))
                }
                _ => asked.missed >= CHECK.failures - 1 || cx.rng().below(2) == 0,
            };
            asked.missed = if answers { 0 } else { asked.missed + 1 };
            if !answers {
                let mark = ["misses an answer", "does not answer"];
                cx.mark(mark[usize::from(pulse == Pulse::Stops)]);
            }
            let late = asked.missed.saturating_sub(CHECK.failures);
            if ms(u64::from(late) * CHECK.every.0) > ENDS_US {
                let why = format!("{app} has not answered {} times, and runs on", asked.missed);
                return cx.fail(why);
            }
            let answer = if answers { Ok(()) } else { Err("no answer".to_owned()) };
            cx.command_after(ms(2), Command::Asked { app, run, answer });
        }
    }

    /// Whether an application may start now, as far as it waits for others.
    pub(super) fn may_start(&self, app: &Name, now: SimTime) -> Result<(), String> {
        let mut others = self.kind(app).after.iter().copied().map(Apps::name);
        others.try_for_each(|other| match self.served.get(&other) {
            _ if self.is_unsteady => Ok(()),
            Some(last) if now.0 - last.0 < KNOWN_US => Ok(()),
            last => Err(format!("{app} starts, and {other} was ready last at {last:?}")),
        })
    }
}

fn app_ill(seed: u64) -> (Apps, Plan<Act>) {
    let mut rng = Rng::stream(seed, "app ill", 0);
    let kinds = [
        Kind { pulse: Pulse::Stops, ..SINGLE },
        // On all nodes, so it moves nowhere.
        Kind { pool: Some(3), pulse: Pulse::Misses, ..SINGLE },
        Kind { after: &[0, 1], ..SINGLE },
    ];
    let mut plan = begun(&kinds, 45);
    for _ in 0..3 {
        let at = SimTime::ms(6_000 + rng.below(30_000));
        plan = plan.op(at, 0, Act::Restart(if rng.below(2) == 0 { 0 } else { 2 }));
    }
    (Apps::new(3, &kinds), plan)
}
