//! Threads, as coroutines that the seeded scheduler runs like tasks. A thread gives way only in
//! [`block_on`].

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::ptr;
use std::task::{Context, Poll, Waker};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

const STACK_BYTES: usize = 2 << 20;

thread_local! {
    /// The running coroutine, or null.
    static CURRENT: Cell<*const Yielder<Waker, ()>> = const { Cell::new(ptr::null()) };
    static WAKER: RefCell<Waker> = RefCell::new(Waker::noop().clone());
    static FREE_STACKS: RefCell<Vec<DefaultStack>> = const { RefCell::new(Vec::new()) };
}

/// Runs blocking code as a thread. Dropping the future unwinds the thread.
pub(crate) async fn run<T: 'static>(work: impl FnOnce() -> T + 'static) -> T {
    let stack = FREE_STACKS.with_borrow_mut(Vec::pop);
    let stack =
        stack.unwrap_or_else(|| DefaultStack::new(STACK_BYTES).expect("memory for a stack"));
    // A coroutine accepts a closure of at most 1 KiB.
    let work = Box::new(work);
    let mut thread = Coroutine::with_stack(stack, |yielder: &Yielder<Waker, ()>, waker| {
        CURRENT.set(yielder);
        WAKER.set(waker);
        work()
    });
    let result = poll_fn(|cx| {
        let state = thread.resume(cx.waker().clone());
        CURRENT.set(ptr::null());
        match state {
            CoroutineResult::Yield(()) => Poll::Pending,
            CoroutineResult::Return(result) => Poll::Ready(result),
        }
    })
    .await;
    FREE_STACKS.with_borrow_mut(|free| free.push(thread.into_stack()));
    result
}

/// Suspends the calling thread until `future` is ready.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let (yielder, mut future) = (CURRENT.get(), pin!(future));
    assert!(!yielder.is_null(), "a task may block only in a thread");
    loop {
        let waker = WAKER.with_borrow(Waker::clone);
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        // SAFETY: `CURRENT` is set only while its coroutine runs, so this code is on that
        // coroutine's stack, below the frame that owns the yielder.
        WAKER.set(unsafe { &*yielder }.suspend(()));
        CURRENT.set(yielder);
    }
}

/// A future that is not `Send`, for the madsim functions that require it.
pub(crate) struct Local<F>(F);

// SAFETY: madsim polls and drops a task only on the thread that spawned it, and asserts that.
unsafe impl<F> Send for Local<F> {}

impl<F> Local<F> {
    pub(crate) fn new(future: F) -> Local<F> {
        Local(future)
    }
}

impl<F: Future + Unpin> Future for Local<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        Pin::new(&mut self.0).poll(cx)
    }
}
