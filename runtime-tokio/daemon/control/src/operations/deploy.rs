//! New versions of an application, their history, and the way back.

mod apply;
mod await_deploy;
mod change;
mod checks;
mod deploy_definition;
mod deploy_stack;
mod difference;
mod existing_data;
mod export_stack;
mod history;
mod images;
mod limit_copies;
mod new_project;
mod notes;
mod plans;
mod print;
mod progress;
mod project;
mod rollback;
mod rollback_to;
mod staging;
mod submission;

pub use apply::Apply;
pub use await_deploy::AwaitDeploy;
pub use deploy_definition::Deploy;
pub use deploy_stack::DeployStack;
pub use export_stack::ExportStack;
pub use history::{History, HistoryDoc};
pub use limit_copies::LimitCopies;
pub use project::Project;
pub use rollback::Rollback;
pub use rollback_to::RollbackTo;
pub use submission::DeployReply;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    apply::DECLARATION,
    deploy_definition::DECLARATION,
    deploy_stack::DECLARATION,
    project::DECLARATION,
    export_stack::DECLARATION,
    await_deploy::DECLARATION,
    history::DECLARATION,
    rollback::DECLARATION,
    rollback_to::DECLARATION,
    limit_copies::DECLARATION,
];
