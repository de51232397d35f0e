//! Axum's method routers, for handlers whose types are erased first.
//!
//! Axum instantiates its boxing and its services again for each type of handler. This way only the
//! extraction of a handler's arguments is compiled for each.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use futures_util::future::BoxFuture;

#[derive(Clone)]
pub(crate) struct Erased<S>(Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>);

impl<S: Clone + 'static> Handler<(), S> for Erased<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        (self.0)(request, state)
    }
}

pub(crate) fn erased<T: 'static, S: 'static>(handler: impl Handler<T, S>) -> Erased<S> {
    Erased(Arc::new(move |request, state| Box::pin(handler.clone().call(request, state))))
}

pub(crate) fn get<T: 'static, S: Clone + Send + Sync + 'static>(
    handler: impl Handler<T, S>,
) -> MethodRouter<S> {
    on(MethodFilter::GET, erased(handler))
}
