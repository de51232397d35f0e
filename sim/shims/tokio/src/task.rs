//! Blocking jobs and collections of tasks.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

pub use madsim::task::{AbortHandle, JoinError, JoinHandle, spawn, yield_now};
use tokio::sync::watch;
pub use tokio::task::coop;

/// One in this many blocking jobs waits for a slow disk.
const SLOW_JOBS: u64 = 8;
const MAX_DELAY_MS: u64 = 20;

pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    madsim::task::spawn_local(async move {
        let draw: u64 = madsim::rand::random();
        if draw.is_multiple_of(SLOW_JOBS) {
            madsim::time::sleep(Duration::from_millis(draw / SLOW_JOBS % MAX_DELAY_MS)).await;
        }
        crate::thread::run(work).await
    })
}

#[derive(Debug)]
pub struct AbortOnDropHandle<T>(JoinHandle<T>);

impl<T> AbortOnDropHandle<T> {
    pub fn new(task: JoinHandle<T>) -> AbortOnDropHandle<T> {
        AbortOnDropHandle(task)
    }

    pub fn abort(&self) {
        self.0.abort();
    }

    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T> Future for AbortOnDropHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx)
    }
}

impl<T> Drop for AbortOnDropHandle<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[derive(Debug)]
pub struct JoinSet<T>(Vec<AbortOnDropHandle<T>>);

impl<T> Default for JoinSet<T> {
    fn default() -> JoinSet<T> {
        JoinSet(Vec::new())
    }
}

impl<T: Send + 'static> JoinSet<T> {
    pub fn new() -> JoinSet<T> {
        JoinSet::default()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn spawn(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        let task = spawn(task);
        let abort = task.abort_handle();
        self.0.push(AbortOnDropHandle(task));
        abort
    }

    pub fn abort_all(&mut self) {
        self.0.iter().for_each(AbortOnDropHandle::abort);
    }

    pub async fn shutdown(&mut self) {
        self.abort_all();
        while self.join_next().await.is_some() {}
    }

    pub fn poll_join_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<T, JoinError>>> {
        for index in 0..self.0.len() {
            if let Poll::Ready(result) = Pin::new(&mut self.0[index]).poll(cx) {
                self.0.swap_remove(index);
                return Poll::Ready(Some(result));
            }
        }
        if self.0.is_empty() { Poll::Ready(None) } else { Poll::Pending }
    }

    pub async fn join_next(&mut self) -> Option<Result<T, JoinError>> {
        poll_fn(|cx| self.poll_join_next(cx)).await
    }

    pub fn try_join_next(&mut self) -> Option<Result<T, JoinError>> {
        let index = self.0.iter().position(AbortOnDropHandle::is_finished)?;
        let mut task = self.0.swap_remove(index);
        match Pin::new(&mut task).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => unreachable!("the task has finished"),
        }
    }

    pub async fn join_all(mut self) -> Vec<T> {
        let mut outputs = Vec::new();
        while let Some(output) = self.join_next().await {
            outputs.push(output.expect("the task was not aborted"));
        }
        outputs
    }
}

impl<F: Future<Output: Send> + Send + 'static> FromIterator<F> for JoinSet<F::Output> {
    fn from_iter<I: IntoIterator<Item = F>>(tasks: I) -> Self {
        JoinSet(tasks.into_iter().map(|task| AbortOnDropHandle(spawn(task))).collect())
    }
}

/// Counts running tasks: each holds a receiver of the channel.
#[derive(Clone, Debug, Default)]
pub struct TaskTracker(watch::Sender<()>);

impl TaskTracker {
    pub fn new() -> TaskTracker {
        TaskTracker::default()
    }

    pub fn spawn<F: Future<Output: Send> + Send + 'static>(
        &self,
        task: F,
    ) -> JoinHandle<F::Output> {
        spawn(self.track_future(task))
    }

    pub fn track_future<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        let running = self.0.subscribe();
        async move {
            let _running = running;
            task.await
        }
    }

    pub fn len(&self) -> usize {
        self.0.receiver_count()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Does nothing: callers close a tracker just before they wait for it.
    pub fn close(&self) {}

    pub async fn wait(&self) {
        self.0.closed().await;
    }
}
