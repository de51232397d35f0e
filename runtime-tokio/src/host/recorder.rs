//! Runs a host's steps: checks the machine's invariants periodically and, if the flight recorder is
//! on, records each step and saves a capsule when one panics.

use std::fmt;
use std::panic::resume_unwind;
use std::path::PathBuf;

use quorate_capsule::{Capture, Panicked, Recorder};
use quorate_machine::{Cx, Effects, Input, Machine, Time};
use tracing::error;

use crate::disk::files;

/// Minimum interval between two calls of [`Machine::check_cheap`], in milliseconds.
const CHECK_INTERVAL_MS: u64 = 100;

/// A host's flight recorder.
pub struct FlightRecorder<M> {
    /// The recorder of the machine's steps.
    pub recorder: Box<dyn Recorder<M>>,
    /// The file that is replaced with a capsule if a step panics.
    pub panic_file: PathBuf,
}

impl<M> fmt::Debug for FlightRecorder<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FlightRecorder")
            .field("panic_file", &self.panic_file)
            .finish_non_exhaustive()
    }
}

pub(super) struct Stepper<M> {
    flight: Option<FlightRecorder<M>>,
    check_at: Time,
}

impl<M: Machine> Stepper<M> {
    pub(super) fn new(flight: Option<FlightRecorder<M>>) -> Self {
        Stepper { flight, check_at: Time::ZERO }
    }

    pub(super) fn step(
        &mut self,
        machine: &mut M,
        cx: Cx,
        input: Input<M>,
        fx: &mut dyn Effects<M>,
    ) {
        let check = cx.now >= self.check_at;
        if check {
            self.check_at = cx.now.after_ms(CHECK_INTERVAL_MS);
        }
        let Some(FlightRecorder { recorder, panic_file }) = &mut self.flight else {
            return quorate_machine::step(machine, cx, input, check, fx);
        };
        if let Err(Panicked { capsule, payload }) = recorder.step(machine, cx, input, check, fx) {
            // Blocking is harmless here, because the host is about to stop.
            let file = panic_file.display();
            match files::replace(panic_file, |_| Ok(capsule)) {
                Ok(()) => {
                    error!(%file, "saved a capsule of the panic; `quorate sim replay` shows it");
                }
                Err(error) => error!(%file, %error, "cannot save a capsule of the panic"),
            }
            resume_unwind(payload);
        }
    }

    pub(super) fn capture(&self, machine: &M) -> Option<Capture> {
        self.flight.as_ref()?.recorder.capture(machine)
    }
}
