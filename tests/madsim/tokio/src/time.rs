//! Timers. madsim's own register a new timer whenever they are polled, which makes a busy `select!`
//! loop slow.

use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

pub use madsim::time::{Duration, Instant, Interval, MissedTickBehavior, interval, interval_at};

pub mod error {
    #[derive(Debug, PartialEq, Eq)]
    pub struct Elapsed;

    impl std::fmt::Display for Elapsed {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("deadline has elapsed")
        }
    }

    impl std::error::Error for Elapsed {}

    impl From<Elapsed> for std::io::Error {
        fn from(_: Elapsed) -> std::io::Error {
            std::io::ErrorKind::TimedOut.into()
        }
    }
}

#[derive(Debug)]
pub struct Sleep {
    timer: madsim::time::Sleep,
    registered: Option<Waker>,
}

pub fn sleep(duration: Duration) -> Sleep {
    // Tokio accepts any duration.
    sleep_until(Instant::now() + duration.min(Duration::from_secs(u32::MAX.into())))
}

pub fn sleep_until(deadline: Instant) -> Sleep {
    Sleep { timer: madsim::time::sleep_until(deadline), registered: None }
}

impl Sleep {
    pub fn deadline(&self) -> Instant {
        self.timer.deadline()
    }

    pub fn is_elapsed(&self) -> bool {
        self.timer.is_elapsed()
    }

    pub fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        if deadline != self.deadline() {
            let waker = self.registered.take();
            *self = sleep_until(deadline);
            if let Some(waker) = waker {
                let _ = self.poll(&mut Context::from_waker(&waker));
            }
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.registered.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            return if self.is_elapsed() { Poll::Ready(()) } else { Poll::Pending };
        }
        self.registered = Some(cx.waker().clone());
        Pin::new(&mut self.timer).poll(cx)
    }
}

pub fn timeout<F: Future>(
    limit: Duration,
    work: F,
) -> impl Future<Output = Result<F::Output, error::Elapsed>> {
    race(sleep(limit), work)
}

pub fn timeout_at<F: Future>(
    deadline: Instant,
    work: F,
) -> impl Future<Output = Result<F::Output, error::Elapsed>> {
    race(sleep_until(deadline), work)
}

async fn race<F: Future>(mut timer: Sleep, work: F) -> Result<F::Output, error::Elapsed> {
    let mut work = pin!(work);
    std::future::poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Ok(output)),
        Poll::Pending => Pin::new(&mut timer).poll(cx).map(|()| Err(error::Elapsed)),
    })
    .await
}
