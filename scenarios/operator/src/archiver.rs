//! The real archiver of replicated directories, in a [`Helper`]. Callbacks in SQLite stand in for the
//! commit gate: they suspend the archiver after each commit, and while it waits for a lock.
#![expect(unsafe_code, reason = "installs callbacks in a connection that it cannot reach")]

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::ptr::{null, null_mut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_core::replication::files::capture::Scope;
use quorate_files::Config;
use rusqlite::ffi;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::gate::Gate;
use crate::helper::{Helper, answer, receive};

/// The first argument of the child process. The second seeds SQLite's random numbers.
pub const ARGUMENT: &str = "--archiver";
/// The archive's index among the program's databases.
const INDEX: usize = 1;

#[derive(Serialize, Deserialize)]
pub enum Request {
    Start(Config),
    /// What a commit of the program waits for.
    Barrier,
    /// What a reply of the program waits for.
    Capture,
    /// The periodic capture, and the freeing of space.
    Maintain,
    Stop,
    /// Continues after an answer other than [`Answer::Done`].
    Resume,
}

#[derive(Serialize, Deserialize)]
enum Answer {
    Committed,
    Sleeps(Duration),
    Done(Result<(), String>),
}

pub struct Archiver(Helper);

impl Archiver {
    /// Makes the directories and the archive equal.
    pub async fn start(config: Config, gate: &mut Gate) -> Result<Archiver, String> {
        let seed = (madsim::rand::random::<u64>() >> 34) + 1;
        let mut archiver = Archiver(Helper::start([ARGUMENT, &seed.to_string()]));
        archiver.perform(Request::Start(config), gate).await.map(|()| archiver)
    }

    /// After an error the archiver must be dropped.
    pub async fn perform(&mut self, mut request: Request, gate: &mut Gate) -> Result<(), String> {
        loop {
            match self.0.ask(&request) {
                Answer::Committed if gate.commit(INDEX).await => {}
                Answer::Committed => return Err("its files cannot be replicated".to_owned()),
                Answer::Sleeps(time) => sleep(time).await,
                Answer::Done(result) => return result,
            }
            request = Request::Resume;
        }
    }
}

/// The child process.
pub fn serve(seed: &str) {
    install_callbacks(seed.parse().expect("the seed is a number"));
    let (mut archiver, progress) = (None, &mut |_: &'static str, _: usize| Ok(()));
    while let Some(request) = receive() {
        let result = match (request, &mut archiver) {
            (Request::Start(config), None) => {
                quorate_files::Archiver::start(&config, progress).map(|it| archiver = Some(it))
            }
            (Request::Barrier, Some(it)) => it.capture(Scope::Closed, progress),
            (Request::Capture, Some(it)) => it.capture(Scope::All, progress),
            (Request::Maintain, Some(it)) => {
                it.capture(Scope::All, progress).and_then(|()| it.sweep()).map(drop)
            }
            (Request::Stop, it) => it.take().expect("it has started").stop(progress),
            _ => unreachable!("requests arrive in order"),
        };
        answer(&Answer::Done(result));
    }
}

fn suspend(why: &Answer) {
    answer(why);
    if receive::<Request>().is_none() {
        std::process::exit(0);
    }
}

fn install_callbacks(seed: c_int) {
    static HAS_COMMITTED: AtomicBool = AtomicBool::new(false);

    extern "C" fn on_sleep(_: *mut ffi::sqlite3_vfs, us: c_int) -> c_int {
        suspend(&Answer::Sleeps(Duration::from_micros(us.unsigned_abs().into())));
        us
    }

    extern "C" fn before_commit(_: *mut c_void) -> c_int {
        HAS_COMMITTED.store(true, Ordering::Relaxed);
        0
    }

    extern "C" fn after_statement(
        _: c_uint,
        _: *mut c_void,
        _: *mut c_void,
        _: *mut c_void,
    ) -> c_int {
        if HAS_COMMITTED.swap(false, Ordering::Relaxed) {
            suspend(&Answer::Committed);
        }
        0
    }

    unsafe extern "C" fn on_open(
        database: *mut ffi::sqlite3,
        _: *mut *mut c_char,
        _: *const ffi::sqlite3_api_routines,
    ) -> c_int {
        let events = ffi::SQLITE_TRACE_PROFILE as c_uint;
        // SAFETY: SQLite passes an open connection, and the callbacks ignore their arguments.
        unsafe {
            ffi::sqlite3_commit_hook(database, Some(before_commit), null_mut());
            ffi::sqlite3_trace_v2(database, events, Some(after_statement), null_mut())
        }
    }

    // SAFETY: the process has one thread and no connection yet, and the default VFS is writable.
    unsafe {
        (*ffi::sqlite3_vfs_find(null())).xSleep = Some(on_sleep);
        ffi::sqlite3_auto_extension(Some(on_open));
        // The archive contains random numbers.
        ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_PRNG_SEED, seed, null_mut::<ffi::sqlite3>());
    }
}
