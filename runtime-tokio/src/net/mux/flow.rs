//! Reports the flow control and the upload limit of a process's connections.

use std::sync::{Arc, Weak};

use super::{Connection, Connections, Table, lock};
use crate::net::metrics::FlowMetrics;
use crate::net::upload::UploadLimiter;

/// A reference to [`Connections`] that does not keep them open.
#[derive(Debug, Default)]
pub(crate) struct WeakConnections(Weak<Table>);

impl Connections {
    pub(crate) fn downgrade(&self) -> WeakConnections {
        WeakConnections(Arc::downgrade(&self.0))
    }
}

impl WeakConnections {
    /// Returns the current windows, and the throttling since the process started.
    pub(crate) fn flow_metrics(&self) -> FlowMetrics {
        let Some(table) = self.0.upgrade() else { return FlowMetrics::default() };
        let upload = table.upload.get();
        let mut metrics = FlowMetrics {
            stalls: table.tallies.stalls(),
            upload_limit: upload.map(UploadLimiter::bytes_per_s),
            upload_throttled: upload.map_or_default(UploadLimiter::throttled),
            ..FlowMetrics::default()
        };
        let connections: Vec<Connection> = lock(&table.lines).values().flatten().cloned().collect();
        for connection in connections {
            let state = connection.state();
            metrics.unread_bytes += state.mux.all_unread_bytes();
            for window in state.mux.windows() {
                metrics.window_bytes += window;
                metrics.largest_window_bytes = metrics.largest_window_bytes.max(window);
            }
        }
        metrics
    }
}
