//! Keeps large futures off the stack.

use std::pin::Pin;

/// Like [`Box::pin`], but the future is never in its caller's frame. Without optimization, a frame has
/// room for every future that it awaits, and nested requests would overflow the stack.
pub(crate) fn boxed<F: Future>(create: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::pin(create())
}
