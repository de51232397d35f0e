//! The writes to the device that cannot be answered yet.
//!
//! The loop device has many reads and writes in progress at once, but does nothing else during a flush. So no
//! flush waits for the replicas. Instead the write that completes a transaction does, and it blocks no thread:
//! whichever has made it durable answers it.

use std::collections::VecDeque;

use quorate_volume::{Error, Flush, Io, Outcome, Replica, Session};

/// Receives whether a write has succeeded. If it is dropped instead, the write fails.
pub type Answer = Box<dyn FnOnce(bool) + Send>;

struct Blocked {
    session: Session,
    offset: u64,
    data: Vec<u8>,
    answer: Answer,
}

/// Both queues are limited by the number of requests that FUSE has in progress.
#[derive(Default)]
pub(crate) struct Answers {
    /// The writes that the replica has not taken, in their order.
    blocked: VecDeque<Blocked>,
    committing: Vec<(Flush, Answer)>,
}

impl Answers {
    pub(crate) fn is_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    /// Returns the size of the changes for which writes wait, in bytes.
    pub(crate) fn committing_bytes(&self) -> u64 {
        self.committing.iter().map(|(flush, _)| flush.bytes()).sum()
    }

    /// Performs a write, after those that came before it.
    pub(crate) fn write(
        &mut self,
        (replica, io): (&mut Replica, &mut Io<'_>),
        (session, offset, data): (Session, u64, &[u8]),
        answer: Answer,
    ) -> Result<(), Error> {
        let outcome = if self.is_blocked() {
            Outcome::Wait
        } else {
            replica.write(io, session, offset, data)?
        };
        match outcome {
            Outcome::Wait => {
                self.blocked.push_back(Blocked { session, offset, data: data.to_vec(), answer });
            }
            outcome => self.conclude(outcome, answer),
        }
        Ok(())
    }

    /// Repeats the writes that are blocked.
    pub(crate) fn retry(&mut self, replica: &mut Replica, io: &mut Io<'_>) -> Result<(), Error> {
        while let Some(Blocked { session, offset, data, .. }) = self.blocked.front() {
            match replica.write(io, *session, *offset, data)? {
                Outcome::Wait => break,
                outcome => {
                    let taken = self.blocked.pop_front().expect("it is the first");
                    self.conclude(outcome, taken.answer);
                }
            }
        }
        Ok(())
    }

    fn conclude(&mut self, outcome: Outcome, answer: Answer) {
        match outcome {
            Outcome::Committing(flush) => self.committing.push((flush, answer)),
            outcome => answer(outcome == Outcome::Done),
        }
    }

    /// Answers the writes whose flushes have ended. `measure` is called for each, before its answer.
    pub(crate) fn poll(&mut self, replica: &Replica, mut measure: impl FnMut(Flush)) {
        let has_ended =
            |(flush, _): &mut (Flush, Answer)| replica.poll_flush(*flush) != Outcome::Wait;
        for (flush, answer) in self.committing.extract_if(.., has_ended) {
            measure(flush);
            answer(replica.poll_flush(flush) == Outcome::Done);
        }
    }
}
