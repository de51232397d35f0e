//! hyper's executor and timer.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

pub use hyper_util::rt::TokioIo;

#[derive(Clone, Debug, Default)]
pub struct TokioExecutor;

impl TokioExecutor {
    pub fn new() -> TokioExecutor {
        TokioExecutor
    }
}

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for TokioExecutor {
    fn execute(&self, task: F) {
        crate::spawn(task);
    }
}

#[derive(Clone, Debug, Default)]
pub struct TokioTimer;

impl TokioTimer {
    pub fn new() -> TokioTimer {
        TokioTimer
    }
}

struct Sleep(Pin<Box<madsim::time::Sleep>>);

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(cx)
    }
}

impl hyper::rt::Sleep for Sleep {}

impl hyper::rt::Timer for TokioTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        self.sleep_until(Instant::now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(Sleep(Box::pin(madsim::time::sleep_until(deadline))))
    }
}
