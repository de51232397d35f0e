//! The standard streams of the simulated process. Only its output is a terminal, so it never prompts.

use std::fs::File;
use std::io::{BufRead, Read, Result, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::LazyLock;

use quorate_madsim_tokio::os::Process;

pub trait IsTerminal {
    fn is_terminal(&self) -> bool;
}

/// The descriptor of all three streams.
static NULL: LazyLock<File> = LazyLock::new(|| File::open("/dev/null").expect("/dev/null exists"));

macro_rules! streams {
    ($($kind:ident $name:ident $is_terminal:literal,)*) => {$(
        #[derive(Clone, Copy, Debug)]
        pub struct $kind;

        pub fn $name() -> $kind {
            $kind
        }

        impl $kind {
            pub fn lock(&self) -> $kind {
                $kind
            }
        }

        impl IsTerminal for $kind {
            fn is_terminal(&self) -> bool {
                $is_terminal
            }
        }

        impl AsFd for $kind {
            fn as_fd(&self) -> BorrowedFd<'_> {
                NULL.as_fd()
            }
        }
    )*};
}

streams! {
    Stdin stdin false,
    Stdout stdout true,
    Stderr stderr false,
}

impl Read for Stdin {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        Process::current().state.borrow_mut().stdin.read(buffer)
    }
}

impl Stdin {
    pub fn read_line(&self, line: &mut String) -> Result<usize> {
        Process::current().state.borrow_mut().stdin.read_line(line)
    }
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        Process::current().state.borrow_mut().stdout.write(bytes)
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        Process::current().state.borrow_mut().stderr.write(bytes)
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}
