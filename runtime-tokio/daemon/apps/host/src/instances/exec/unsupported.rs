//! Only Linux runs commands beside a program.

use std::io;
use std::path::Path;

use tokio::sync::mpsc;

use super::Output;
use crate::program::Program;

pub(super) enum Piped {}

impl Piped {
    pub(super) async fn start(_: &Program, _: &Path, _: Vec<String>, _: bool) -> io::Result<Piped> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) async fn forward(
        self,
        _: mpsc::Receiver<Vec<u8>>,
        _: mpsc::Sender<Output>,
    ) -> io::Result<()> {
        match self {}
    }
}
