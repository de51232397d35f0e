//! Drives an instance's activation, and handles the results of its steps and health checks.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use quorate_machine::{Events, Input, Machine, Time};

use super::{Instance, InstanceContext};
use crate::activation::{self, Activation, Step};
use crate::lifecycle::agent::Event;
use crate::lifecycle::health::STEADY_MS;
use crate::service::checks::Monitor;
use crate::stack::health::Status;
use crate::values::{Mode, Name};

impl Instance {
    /// Handles the result of a step.
    pub(crate) fn on_ended(
        &mut self,
        run: u64,
        result: Result<(), String>,
        here: &mut InstanceContext<'_>,
    ) {
        self.drive(Input::Command(activation::Command::Ended { run, result }), here);
    }

    /// Handles the unexpected exit of the program started by operation `run`, or the loss of the
    /// virtual IP assigned by it.
    pub(crate) fn on_broke(&mut self, run: u64, why: String, here: &mut InstanceContext<'_>) {
        let is_active = !self.activation.is_down() && !self.activation.is_falling();
        if is_active && (run == self.program_run || run == self.address_run) {
            self.prerequisite_failed |= run == self.address_run;
            self.failure = Some(why);
            self.deactivate(false, here);
        } else if is_active && run == self.services_run {
            self.on_unhealthy(why, here);
        }
    }

    /// Restarts a program that runs, but does not work.
    fn on_unhealthy(&mut self, why: String, here: &mut InstanceContext<'_>) {
        self.failure = Some(why);
        match self.has_services_on_trial(here) {
            true => self.rewind(here),
            false => self.deactivate(false, here),
        }
    }

    pub(crate) fn on_services(&mut self, run: u64, services: Vec<Status>) {
        if run == self.program_run {
            self.services = services;
        }
    }

    /// Records how the last run has ended, and returns whether it has failed.
    fn end_run(&mut self, now: Time) -> bool {
        self.check_error = None;
        self.probation = None;
        self.address_run = 0;

        let Some(why) = self.failure.take() else {
            self.health.ended(now);
            return false;
        };
        self.last_failure = why;
        self.failure_expires = Some(now.after_ms(STEADY_MS));
        self.health.failed(now);
        true
    }

    /// Handles a health check result for the program started by operation `run`.
    pub(crate) fn on_health_check(
        &mut self,
        run: u64,
        answer: Result<(), String>,
        here: &mut InstanceContext<'_>,
    ) {
        if run != self.program_run || self.activation.is_down() || self.activation.is_falling() {
            return;
        }

        self.check_error = answer.clone().err();
        // A restart would start a container that someone has stopped, perhaps to copy its files.
        let is_excused = self.services.iter().any(Status::is_stopped);
        // During the start a failed check only explains the wait.
        if self.activation.is_up()
            && !is_excused
            && self.health.asked(answer.is_ok(), self.definition.check.failures)
            && let Err(why) = answer
        {
            let times = self.definition.check.failures;
            self.on_unhealthy(format!("{times} health checks in a row failed: {why}"), here);
        }
    }

    pub(crate) fn on_named_check(
        &mut self,
        run: u64,
        check: &Name,
        result: Result<(), String>,
        here: &mut InstanceContext<'_>,
    ) {
        if run == self.program_run
            && !self.activation.is_falling()
            && let Some(why) = self.monitor.record(&self.definition.health, check, result)
        {
            self.on_broke(run, why, here);
        }
    }

    fn describe_failure(&self, step: Step, why: String) -> String {
        let ready = self.definition.ready.to_string();
        // A URL's query may contain a secret.
        let ready = ready.split('?').next().unwrap_or_default();
        let advice = match self.ready_within {
            Some(_) => {
                ". Requests were waiting for it; a program that starts slowly needs a longer `http.hold`"
            }
            None => "",
        };

        match (step, &self.check_error) {
            (Step::Ready, cause) if self.definition.stack.is_some() => {
                cause.iter().filter(|it| **it != why).fold(why.clone(), |why, it| why + ": " + it)
            }
            (Step::Ready, Some(cause)) => format!("{why} (`ready = \"{ready}\"`): {cause}{advice}"),
            (Step::Ready, None) => format!("{why} (`ready = \"{ready}\"`){advice}"),
            _ => why,
        }
    }

    pub(super) fn drive(&mut self, input: Input<Activation>, here: &mut InstanceContext<'_>) {
        let mut events = Events::<Activation>::default();
        self.activation.handle(here.cx, input, &mut events);

        let app = here.name;
        for event in events.0 {
            match event {
                activation::Event::Undo { step: Step::Start, token, .. } => {
                    self.begin_stop(token, here);
                }
                activation::Event::Halt { run } => self.on_halt(run),
                _ => {}
            }

            here.out.push_back(match event {
                activation::Event::Do { run, step, token } => {
                    match step {
                        Step::Start => self.program_run = run,
                        Step::Services => self.services_run = run,
                        Step::Ready => self.on_data_saved(here.cx.now),
                        Step::Address => self.address_run = run,
                        _ => {}
                    }
                    let definition = Arc::clone(&self.definition);
                    Event::Do { app: app.clone(), run, step, token, definition }
                }
                activation::Event::Undo { run, step: Step::Own, .. } => {
                    self.handover_run = Some(run);
                    continue;
                }
                activation::Event::Halt { run } if self.handover_run == Some(run) => {
                    self.ring.end(false);
                    continue;
                }
                activation::Event::Undo { run, step, .. } => {
                    // What the replaced services report from now on is no failure of the next ones.
                    self.services_run = 0;
                    Event::Undo { app: app.clone(), run, step }
                }
                activation::Event::Cancel { run } => Event::Cancel { app: app.clone(), run },
                activation::Event::Halt { run } => Event::Halt { app: app.clone(), run },
                activation::Event::Risen { token } => {
                    if self.definition.mode == Mode::Ring {
                        self.ring.serve(here.cx.now, token);
                    }
                    self.health.is_ready(here.cx.now);
                    self.obstacles.clear();
                    let probation_ms = self.health.probation_ms(&self.definition);
                    self.probation = (probation_ms > 0).then(|| here.cx.now.after_ms(probation_ms));
                    self.check_error = None;
                    continue;
                }
                activation::Event::Failed { step, why } => {
                    self.prerequisite_failed = step < Step::Start || step == Step::Address;
                    self.failure = Some(self.describe_failure(step, why));
                    continue;
                }
                activation::Event::Fallen { .. } => {
                    self.ring.on_program_exit();
                    self.monitor = Monitor::default();
                    // The exit of the stopped program may be reported after the next activation begins.
                    self.program_run = 0;
                    self.services.clear();
                    self.have_services_failed = false;
                    self.end_run(here.cx.now);
                    continue;
                }
                activation::Event::Rewound => {
                    self.have_services_failed = self.end_run(here.cx.now);
                    continue;
                }
            });
        }
    }
}
