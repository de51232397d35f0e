//! The standard library, with the threads, channels and standard streams of a simulated process.
//!
//! Under `cfg(madsim)`, the packages that use those import this one as `std`. Files are real.
#![cfg(madsim)]
#![forbid(unsafe_code)]

pub use ::std::*;

pub mod io;

/// The standard library itself, for the code around the simulation.
pub mod real {
    pub use ::std::*;
}

pub mod thread {
    pub use ::std::thread::*;
    use quorate_madsim_tokio::task;

    #[derive(Default)]
    pub struct Builder;

    impl Builder {
        pub fn new() -> Builder {
            Builder
        }

        pub fn name(self, _: String) -> Builder {
            self
        }

        pub fn spawn<T: Send + 'static>(
            self,
            work: impl FnOnce() -> T + Send + 'static,
        ) -> ::std::io::Result<task::JoinHandle<T>> {
            Ok(task::spawn_blocking(work))
        }
    }
}

pub mod process {
    pub use ::std::process::*;

    /// Ends the simulated process. The calling task cannot continue, so it fails the run.
    pub fn exit(code: i32) -> ! {
        panic!("a simulated process called `exit({code})`")
    }
}

pub mod sync {
    pub use ::std::sync::*;

    pub mod mpsc {
        use ::std::cell::RefCell;
        pub use ::std::sync::mpsc::*;
        use ::std::time::Duration;

        use quorate_madsim_tokio::sync::mpsc;
        pub use quorate_madsim_tokio::sync::mpsc::UnboundedSender as Sender;
        use quorate_madsim_tokio::thread::block_on;
        use quorate_madsim_tokio::time::timeout;

        #[derive(Debug)]
        pub struct Receiver<T>(RefCell<mpsc::UnboundedReceiver<T>>);

        pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
            let (sender, receiver) = mpsc::unbounded_channel();
            (sender, Receiver(RefCell::new(receiver)))
        }

        impl<T> Receiver<T> {
            pub fn recv_timeout(&self, limit: Duration) -> Result<T, RecvTimeoutError> {
                let received = block_on(timeout(limit, self.0.borrow_mut().recv()));
                received.or(Err(RecvTimeoutError::Timeout))?.ok_or(RecvTimeoutError::Disconnected)
            }

            pub fn try_iter(&self) -> impl Iterator<Item = T> {
                ::std::iter::from_fn(|| self.0.borrow_mut().try_recv().ok())
            }
        }
    }
}
