//! Replaces an application's databases with earlier states, or with files.
//!
//! [`plan`] chooses the databases and their times, and changes nothing. [`stage`](Plan::stage) and
//! [`perform`](Staged::perform) then restore them in one of two ways:
//!
//! - **While the program runs**, on its node. The program is restarted, the files are swapped while it
//!   is down, and the other replicas receive each swap like any other change.
//! - **While it runs nowhere**, on any eligible node, even if no replica is left. See [`offline`].
//!
//! From a backup, [`saved_app`] replaces one application and [`new_app`] adds one. A whole backup goes to a
//! [`new_node`] or an [`empty_cluster`], and [`choice`] finds it among those of several meshes.

mod admission;
pub mod choice;
pub mod empty_cluster;
pub mod new_app;
pub mod new_node;
pub mod offline;
mod planning;
pub mod saved_app;
mod swapping;

pub use admission::{check_sole_replica, lock_timeout_ms};
pub use planning::{History, Plan, Target, plan};
pub use swapping::{Replicas, Staged, SwapError, start_from_here};
