//! Asks every ingress about an application's requests.

use std::collections::BTreeMap;

use quorate_app_host::instances::{Instances, Refusal};
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;

use crate::app::{Apps, missing};
use crate::protocol::Failure;

/// Returns a view in which `name` is served over HTTP. It needs no quorum, because neither does the ingress.
pub(super) async fn served_view(apps: &Apps<'_>, name: &Name) -> Result<View, Failure> {
    let view = match apps.registry.heard().await {
        Ok(view) if view.app(name).is_some() => view,
        _ => apps.view().await?,
    };
    if view.app(name).ok_or_else(|| missing(name))?.definition.http.is_none() {
        let why = format!("`{name}` gets no requests through the ingress: give it an `http.host`");
        return Err(Failure::refused(why));
    }
    Ok(view)
}

/// Asks the ingress of `requested`, or else all of them at once.
pub(super) async fn ask_ingresses<T: Send + 'static, F>(
    apps: &Apps<'_>,
    view: &View,
    requested: Option<NodeId>,
    read: impl Fn(Instances, NodeId) -> F,
) -> Result<BTreeMap<NodeId, Result<T, Refusal>>, Failure>
where
    F: Future<Output = Result<T, Refusal>> + Send + 'static,
{
    let mut all = JoinSet::new();
    for &node in view.deployments().ingress.keys() {
        if requested.is_some_and(|it| it != node) {
            continue;
        }
        let answer = read(apps.instances()?.clone(), node);
        all.spawn(task::boxed(async move { (node, answer.await) }));
    }
    let answers: BTreeMap<_, _> = all.join_all().await.into_iter().collect();
    if answers.is_empty() {
        let which = if requested.is_some() { "that node has no" } else { "no node has an" };
        return Err(Failure::refused(format!("{which} ingress: start it with `--ingress`")));
    }
    Ok(answers)
}

/// Formats the duration of a request.
pub(super) fn milliseconds(microseconds: u64) -> String {
    format!("{}.{}ms", microseconds / 1_000, microseconds % 1_000 / 100)
}
