//! Request pipelining: the requests of one connection run concurrently, and are answered in order
//! of arrival.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::coop::unconstrained;

/// Maximum number of requests in flight per connection. Further requests wait in the socket buffer.
pub(super) const MAX_UNDER_WAY: usize = 256;

/// A queue of requests in flight. Each request starts, in order, at the next poll of the pipeline,
/// without waiting for earlier ones. Only the replies are serialized.
pub(super) struct Pipeline<T> {
    stages: VecDeque<Stage<T>>,
    /// The number of stages that have been polled at least once.
    begun: usize,
}

enum Stage<T> {
    UnderWay(Pin<Box<dyn Future<Output = T> + Send>>),
    Done(T),
}

impl<T> Stage<T> {
    fn poll(&mut self, cx: &mut Context<'_>) {
        if let Stage::UnderWay(work) = self
            && let Poll::Ready(answer) = work.as_mut().poll(cx)
        {
            *self = Stage::Done(answer);
        }
    }
}

impl<T> Pipeline<T> {
    pub(super) fn new() -> Pipeline<T> {
        Pipeline { stages: VecDeque::new(), begun: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.stages.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.stages.len() < MAX_UNDER_WAY
    }

    /// Adds `work` to the pipeline. The caller must have checked `has_room`.
    pub(super) fn push(&mut self, work: impl Future<Output = T> + Send + 'static) {
        assert!(self.has_room(), "at most {MAX_UNDER_WAY} requests may be in flight");
        // Once the task's budget is spent, a first poll would submit nothing, and a later request could overtake.
        self.stages.push_back(Stage::UnderWay(Box::pin(unconstrained(work))));
    }

    /// Waits for the oldest request to finish, then passes its answer, and those of the consecutive
    /// finished requests after it, to `on_answer`. Cancel-safe.
    pub(super) async fn answers(&mut self, mut on_answer: impl FnMut(T)) {
        std::future::poll_fn(|cx| self.poll_answers(cx, &mut on_answer)).await;
    }

    fn poll_answers(&mut self, cx: &mut Context<'_>, on_answer: &mut impl FnMut(T)) -> Poll<()> {
        self.stages.range_mut(self.begun..).for_each(|stage| stage.poll(cx));
        self.begun = self.stages.len();
        let mut taken = false;
        // The wake-up of a later request is not lost: that request is polled again once it becomes
        // the oldest.
        while let Some(mut oldest) = self.stages.pop_front() {
            oldest.poll(cx);
            match oldest {
                Stage::Done(answer) => on_answer(answer),
                waits @ Stage::UnderWay(_) => {
                    self.stages.push_front(waits);
                    break;
                }
            }
            taken = true;
        }
        self.begun = self.stages.len();
        if taken { Poll::Ready(()) } else { Poll::Pending }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn requests_run_concurrently_and_are_answered_in_order() {
        let mut pipeline = Pipeline::new();
        let (first, waits) = oneshot::channel::<u32>();
        let (started_tx, mut began) = oneshot::channel();
        pipeline.push(async { waits.await.unwrap() });
        pipeline.push(async {
            started_tx.send(()).unwrap();
            2
        });
        let mut answers = Vec::new();
        tokio::select! {
            biased;
            () = pipeline.answers(|answer| answers.push(answer)) => panic!("the first request should still be pending"),
            () = std::future::ready(()) => {}
        }
        assert!(began.try_recv().is_ok(), "the second request should have started");
        first.send(1).unwrap();
        pipeline.answers(|answer| answers.push(answer)).await;
        assert_eq!(answers, [1, 2]);
        assert!(pipeline.is_empty());
    }

    #[tokio::test]
    async fn a_full_pipeline_submits_in_order() {
        let (submit, mut submitted) = tokio::sync::mpsc::channel(MAX_UNDER_WAY);
        let request = |number| {
            let submit = submit.clone();
            async move { submit.send(number).await.unwrap() }
        };
        let mut pipeline = Pipeline::new();

        (1..MAX_UNDER_WAY).for_each(|number| pipeline.push(request(number)));
        pipeline.answers(drop).await;
        tokio::task::yield_now().await;
        pipeline.push(request(MAX_UNDER_WAY));
        while !pipeline.is_empty() {
            pipeline.answers(drop).await;
        }

        let order = Vec::from_iter(std::iter::from_fn(|| submitted.try_recv().ok()));
        assert_eq!(order, Vec::from_iter(1..=MAX_UNDER_WAY));
    }
}
