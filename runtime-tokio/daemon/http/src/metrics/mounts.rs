//! The metric of FUSE mounts. Only a mounted store has a series.

use quorate_control::mounts;
use quorate_control::stores::{Store, visit_all};

use crate::ApiState;
use quorate_control::exposition::Exposition;

pub(super) async fn export(out: &mut Exposition, state: &ApiState) {
    let count = |store: Store| std::future::ready(Ok(mounts::list(&store.handles.data).len()));
    let mut stores = visit_all(&state.handles, count).await.unwrap_or_default();
    stores.retain(|(_, count)| matches!(count, Ok(1..)));
    if !stores.is_empty() {
        out.gauge("quorate_mounts", "Directories on which the store is mounted");
    }
    for (store, count) in stores {
        out.sample(&[("store", &store)], count.unwrap_or_default());
    }
}
