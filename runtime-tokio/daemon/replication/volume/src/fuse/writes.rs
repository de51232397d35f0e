//! Performs the writes to a device in a thread of their own, so that reads go on while writes wait.
//!
//! The loop device has many reads and writes in progress at once, but does nothing else during a flush. So a
//! flush must not wait for the replicas. Instead, a write that [may commit](Device::may_commit) is answered
//! only once it is durable, with all that came before it.

use std::sync::mpsc::Receiver;

use crate::device::Device;

/// Maximum number of reads and writes in progress. It is more than the loop device's 128 requests make, so that
/// writes that wait keep no read out.
pub(super) const MAX_REQUESTS: u16 = 1_024;

/// Receives whether a write has succeeded.
pub(super) trait Answer {
    fn send(self, has_succeeded: bool);
}

pub(super) struct Write<A> {
    pub(super) offset: u64,
    pub(super) data: Vec<u8>,
    pub(super) answer: A,
}

/// Performs the writes in their order, until the queue is closed.
pub(super) fn perform<A: Answer>(device: &dyn Device, queue: &Receiver<Write<A>>) {
    for Write { offset, data, answer } in queue {
        let mut result = device.write(offset, &data);
        if result.is_ok() && device.may_commit(offset, &data) {
            result = device.flush();
        }
        answer.send(result.is_ok());
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::{Mutex, mpsc};

    use super::*;
    use crate::device::Refusal;

    const JOURNAL: u64 = 100;

    #[derive(Default)]
    struct Recorder {
        is_fenced: bool,
        events: Mutex<Vec<String>>,
    }

    impl Recorder {
        fn note(&self, event: String) {
            self.events.lock().unwrap().push(event);
        }
    }

    impl Answer for (&Recorder, u64) {
        fn send(self, has_succeeded: bool) {
            self.0.note(format!("{} {has_succeeded}", self.1));
        }
    }

    impl Device for Recorder {
        fn read(&self, _: u64, _: &mut [u8]) -> Result<(), Refusal> {
            Ok(())
        }

        fn write(&self, offset: u64, _: &[u8]) -> Result<(), Refusal> {
            self.note(format!("write {offset}"));
            Ok(())
        }

        fn discard(&self, _: Range<u64>) -> Result<(), Refusal> {
            Ok(())
        }

        fn may_commit(&self, offset: u64, _: &[u8]) -> bool {
            offset >= JOURNAL
        }

        fn flush(&self) -> Result<(), Refusal> {
            self.note("flush".to_owned());
            self.check()
        }

        fn check(&self) -> Result<(), Refusal> {
            if self.is_fenced { Err(Refusal::Fenced) } else { Ok(()) }
        }
    }

    fn events(is_fenced: bool, offsets: &[u64]) -> String {
        let recorder = Recorder { is_fenced, ..Recorder::default() };
        let (sender, queue) = mpsc::sync_channel(offsets.len());
        for &offset in offsets {
            sender.send(Write { offset, data: Vec::new(), answer: (&recorder, offset) }).unwrap();
        }
        drop(sender);
        perform(&recorder, &queue);
        recorder.events.lock().unwrap().join(", ")
    }

    #[test]
    fn only_a_commit_waits_for_a_flush_and_has_its_result() {
        assert_eq!(events(false, &[7, 100]), "write 7, 7 true, write 100, flush, 100 true");
        assert_eq!(events(true, &[100]), "write 100, flush, 100 false");
    }
}
