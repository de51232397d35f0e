//! Which class goes next: start-time fair queueing between three, for whoever has something of each to say.

use super::Class;

/// How much each class has had, counted so that all of them stand at the same time while each has its share.
#[derive(Clone, Debug, Default)]
pub(super) struct Shares {
    times: [u64; 3],
    /// That of the class which went last.
    time: u64,
}

impl Shares {
    /// There is something of this class again: what it did not use while it was quiet is not owed to it.
    pub(super) fn wake(&mut self, class: Class) {
        bug!(quiet_class_makes_up_for_it => return);
        let time = &mut self.times[class as usize];
        *time = self.time.max(*time);
    }

    /// Whose turn it is among those with something to say.
    pub(super) fn next(&self, is_ready: impl Fn(Class) -> bool) -> Option<Class> {
        let ready = Class::ALL.into_iter().filter(|class| is_ready(*class));
        ready.min_by_key(|class| self.times[*class as usize])
    }

    /// A class has had its turn.
    pub(super) fn went(&mut self, class: Class, bytes: u64) {
        let time = &mut self.times[class as usize];
        self.time = *time;
        *time += bytes * class.weight();
    }
}
