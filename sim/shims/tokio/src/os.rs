//! Simulated machines and processes. A process is a madsim node, so all its tasks end with it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use madsim::runtime::Handle;
use madsim::task::NodeId;
use tokio::sync::{mpsc, watch};

use crate::pipe::Stream;

/// Starts the process for a command. The stream is the socket on its standard input.
pub type Exec = Rc<dyn Fn(&std::process::Command, Stream) -> Option<Process>>;

#[derive(Default)]
pub(crate) struct Kernel {
    processes: BTreeMap<NodeId, Process>,
    pub(crate) tcp: BTreeMap<SocketAddr, mpsc::UnboundedSender<Stream>>,
    pub(crate) unix: Vec<(std::os::unix::net::UnixListener, mpsc::UnboundedSender<Stream>)>,
    /// The parent's end of the socket of the last child process.
    pub(crate) child_socket: Option<Stream>,
    pub(crate) exec: Option<Exec>,
    pub(crate) last_port: u16,
    clock_errors: BTreeMap<IpAddr, Duration>,
}

thread_local! {
    // Leaked, because its destructors need a simulation that has ended by then.
    static KERNEL: &'static RefCell<Kernel> = Box::leak(Box::default());
}

pub(crate) fn kernel<T>(act: impl FnOnce(&mut Kernel) -> T) -> T {
    KERNEL.with(|kernel| act(&mut kernel.borrow_mut()))
}

/// Sets what happens when a simulated process starts another.
pub fn set_exec(exec: Exec) {
    kernel(|kernel| kernel.exec = Some(exec));
}

/// Sets how far a machine's wall clock is ahead.
pub fn set_clock_error(machine: IpAddr, error: Duration) {
    kernel(|kernel| kernel.clock_errors.insert(machine, error));
}

/// Reads the wall clock of the running process's machine.
pub fn now() -> SystemTime {
    let error_of = |it: Process| kernel(|kernel| kernel.clock_errors.get(&it.machine).copied());
    SystemTime::now() + Process::try_current().and_then(error_of).unwrap_or_default()
}

/// Returns the name under which the running process was started.
pub fn host_name() -> Option<String> {
    Process::try_current().map(|process| process.name.to_string())
}

/// What a process has written, and the signals that it handles.
#[derive(Default)]
pub struct State {
    pub stdin: std::io::Cursor<Vec<u8>>,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    pub(crate) handlers: Vec<(i32, mpsc::UnboundedSender<()>)>,
}

/// The exit code of a killed process, as a shell reports it.
pub const KILLED: u8 = 137;

#[derive(Clone)]
pub struct Process {
    node: NodeId,
    name: Rc<str>,
    pub machine: IpAddr,
    pub state: Rc<RefCell<State>>,
    pub(crate) exit: watch::Sender<Option<u8>>,
}

impl Process {
    /// Starts a process, which exits with the code that `main` returns.
    pub fn start(name: &str, machine: IpAddr, main: impl Future<Output = u8> + 'static) -> Process {
        let node = Handle::current().create_node().name(name).build();
        let (state, exit) = (Rc::default(), watch::Sender::new(None));
        let process = Process { node: node.id(), name: name.into(), machine, state, exit };
        kernel(|kernel| kernel.processes.insert(process.node, process.clone()));
        let this = process.clone();
        let main = crate::thread::Local::new(Box::pin(async move { this.end(main.await) }));
        node.spawn(main);
        process
    }

    /// Returns the process of the running task. The simulation's own task has none.
    pub fn try_current() -> Option<Process> {
        Handle::try_current().ok()?;
        kernel(|kernel| kernel.processes.get(&madsim::plugin::node()).cloned())
    }

    pub fn current() -> Process {
        Process::try_current().expect("the task belongs to a simulated process")
    }

    /// Returns the running processes of a machine.
    pub fn on(machine: IpAddr) -> Vec<Process> {
        let runs = |process: &&Process| process.machine == machine && process.code().is_none();
        kernel(|kernel| kernel.processes.values().filter(runs).cloned().collect())
    }

    fn end(&self, code: u8) {
        if self.code().is_none() {
            self.exit.send_replace(Some(code));
            // madsim must not drop the tasks of a paused node outside their context.
            Handle::current().resume(self.node);
            Handle::current().kill(self.node);
        }
    }

    pub fn kill(&self) {
        self.end(KILLED);
    }

    /// Sends a signal. It kills a process that has no handler for it.
    pub fn signal(&self, signal: i32) {
        let state = self.state.borrow();
        let handlers = state.handlers.iter().filter(|(kind, _)| *kind == signal);
        let handled = handlers.filter(|(_, handler)| handler.send(()).is_ok()).count();
        drop(state);
        if handled == 0 {
            self.kill();
        }
    }

    pub fn pause(&self) {
        Handle::current().pause(self.node);
    }

    pub fn resume(&self) {
        Handle::current().resume(self.node);
    }

    pub fn code(&self) -> Option<u8> {
        *self.exit.borrow()
    }

    pub async fn wait(&self) -> u8 {
        exit_code(self.exit.subscribe()).await
    }
}

pub(crate) async fn exit_code(mut exit: watch::Receiver<Option<u8>>) -> u8 {
    exit.wait_for(Option::is_some).await.map_or(KILLED, |code| code.unwrap_or(KILLED))
}
