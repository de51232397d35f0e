//! Service discovery: listing services, finding and watching their instances, and registering external ones.

mod deregister;
mod find;
mod instance;
mod labels;
mod list;
mod register;
mod registrar;
mod watch;

pub use deregister::Deregister;
pub use find::Find;
pub use instance::InstanceDoc;
pub use register::Register;
pub use registrar::DoneDoc;
pub use watch::{ServiceChange, Watch};

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    list::DECLARATION,
    find::DECLARATION,
    register::DECLARATION,
    deregister::DECLARATION,
    watch::DECLARATION,
];
