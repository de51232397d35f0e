//! An application's running program: its output, its requests, and commands beside it.

mod access_log;
mod exec;
mod exec_in_terminal;
mod execution;
mod ingresses;
mod input;
mod job_logs;
mod log;
mod logs;
mod migrate;
mod print;
mod stack_service;
mod traffic;

pub use access_log::AccessLog;
pub use exec::Exec;
pub use exec_in_terminal::ExecInTerminal;
pub use execution::{ExecReply, ExecutingDoc, ExitedDoc, OutputDoc};
pub use input::Input;
pub use job_logs::JobLogs;
pub use log::DEFAULT_LINES;
pub(crate) use log::send_lines;
pub use logs::Logs;
pub use migrate::Migrate;
pub use stack_service::StackService;
pub use traffic::Traffic;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    logs::DECLARATION,
    job_logs::DECLARATION,
    traffic::DECLARATION,
    access_log::DECLARATION,
    exec::DECLARATION,
    exec_in_terminal::DECLARATION,
    migrate::DECLARATION,
    input::DECLARATION,
    stack_service::DECLARATION,
];
