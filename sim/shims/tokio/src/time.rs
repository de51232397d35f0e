//! Timers. madsim's own register a new timer whenever they are polled, and wake their task even
//! after they are dropped. That makes a busy `select!` loop slow, and could hide a lost wakeup.

use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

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

/// The task that a timer wakes, unless the timer was dropped.
#[derive(Debug)]
struct Alarm(Mutex<Option<Waker>>);

impl Alarm {
    fn task(&self) -> MutexGuard<'_, Option<Waker>> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        let task = self.task().take();
        task.into_iter().for_each(Waker::wake);
    }
}

#[derive(Debug)]
pub struct Sleep {
    timer: madsim::time::Sleep,
    alarm: Option<Arc<Alarm>>,
}

pub fn sleep(duration: Duration) -> Sleep {
    // Tokio accepts any duration.
    sleep_until(Instant::now() + duration.min(Duration::from_secs(u32::MAX.into())))
}

pub fn sleep_until(deadline: Instant) -> Sleep {
    Sleep { timer: madsim::time::sleep_until(deadline), alarm: None }
}

impl Sleep {
    pub fn deadline(&self) -> Instant {
        self.timer.deadline()
    }

    pub fn is_elapsed(&self) -> bool {
        self.timer.is_elapsed()
    }

    fn take_task(&self) -> Option<Waker> {
        self.alarm.as_ref()?.task().take()
    }

    pub fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        if deadline != self.deadline() {
            let waker = self.take_task();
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
        if self.is_elapsed() {
            return Poll::Ready(());
        }
        if let Some(alarm) = &self.alarm
            && let Some(task) = &mut *alarm.task()
        {
            task.clone_from(cx.waker());
            return Poll::Pending;
        }
        let alarm = Arc::new(Alarm(Mutex::new(Some(cx.waker().clone()))));
        self.alarm = Some(Arc::clone(&alarm));
        Pin::new(&mut self.timer).poll(&mut Context::from_waker(&alarm.into()))
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.take_task();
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
