//! Connects an instance to the state machine of its [`ring`].

use alloc::collections::VecDeque;
use alloc::string::ToString;

use super::{Instance, InstanceContext};
use crate::lifecycle::agent::Event;
use crate::ring;

impl Instance {
    /// Advances this node's ring state machine and forwards its requests to the host.
    pub(super) fn reconcile_ring(&mut self, here: &mut InstanceContext<'_>) {
        let mut orders = VecDeque::new();
        let done = self.ring.reconcile(&self.ring_context(here), &mut orders);
        let app = here.name;
        here.out.extend(orders.into_iter().map(|order| Event::Ring { app: app.clone(), order }));

        if let Err(late) = done {
            self.on_broke(self.program_run, late.to_string(), here);
        }
        if self.ring.is_handover_done()
            && let Some(run) = self.handover_run.take()
        {
            self.on_ended(run, Ok(()), here);
        }
    }

    fn ring_context<'a>(&self, here: &InstanceContext<'a>) -> ring::RingContext<'a> {
        ring::RingContext {
            me: here.cx.me,
            now: here.cx.now,
            view: here.view,
            name: here.name,
            release_ms: self.definition.stop_within.0,
            has_data: self.definition.partition_data.is_some(),
        }
    }

    /// Passes an input to the ring state machine.
    pub(crate) fn ring(&mut self, news: ring::RingInput, here: &mut InstanceContext<'_>) {
        match news {
            ring::RingInput::Answered { run, written } => {
                self.ring.on_answered(run, written, &self.ring_context(here));
            }
            ring::RingInput::Said { run, said } if run == self.program_run => {
                self.ring.on_program_message(said);
            }
            ring::RingInput::Prepared { run, directory, progress } => {
                self.ring.on_progress((run, directory), progress, &self.ring_context(here));
            }
            // Ignore messages from an earlier run of the program.
            ring::RingInput::Said { .. } => {}
        }
    }
}
