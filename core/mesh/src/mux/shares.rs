//! Start-time fair queueing between the three priority classes.

use super::Class;

/// The virtual time of each class: its bytes sent, weighted so that the times are equal when each
/// class gets its fair share.
#[derive(Clone, Debug, Default)]
pub(super) struct Shares {
    times: [u64; 3],
    /// The virtual start time of the class that was served last.
    time: u64,
}

impl Shares {
    /// Marks a class as active again. It gets no compensation for the time that it was idle.
    pub(super) fn wake(&mut self, class: Class) {
        let time = &mut self.times[class as usize];
        *time = self.time.max(*time);
    }

    /// Returns the ready class to serve next.
    pub(super) fn next(&self, is_ready: impl Fn(Class) -> bool) -> Option<Class> {
        let ready = Class::ALL.into_iter().filter(|class| is_ready(*class));
        ready.min_by_key(|class| self.times[*class as usize])
    }

    /// Charges a class for `bytes` sent.
    pub(super) fn charge(&mut self, class: Class, bytes: u64) {
        let time = &mut self.times[class as usize];
        self.time = *time;
        *time += bytes * class.weight();
    }
}
