//! The messages between a command's proxy and the process inside its container or unit. A package
//! upgrade can make that process newer than the proxy, so they must stay compatible.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, PoisonError};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Maximum size of one piece of input or output, in bytes.
const PIECE_BYTES: usize = 64 << 10;
/// Maximum size of a message, in bytes. The largest has the environment.
const MAX_MESSAGE_BYTES: usize = 8 << 20;

/// The proxy's ends of that process's stdin and stdout.
pub(super) struct Link {
    pub(super) orders: Box<dyn Write + Send>,
    pub(super) reports: Box<dyn Read + Send>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Launch {
    pub(super) run: Vec<String>,
    /// Variables in addition to those of the image or the unit.
    pub(super) env: BTreeMap<String, String>,
    pub(super) is_unit: bool,
}

/// A message from the proxy. When they end, the command is killed.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// Always the first.
    Launch(Launch),
    /// A piece of input, or its end if it is empty. The next one waits for [`Report::Consumed`], so
    /// that unread input never delays another order.
    Input(Vec<u8>),
    Terminate,
}

/// A message to the proxy.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// The command may have an effect from now on.
    Launching,
    /// The command will not be run, for this reason.
    Refused(String),
    Consumed,
    Stdout(Vec<u8>),
    Stderr(Vec<u8>),
    /// The status as a shell reports it. This comes last.
    Exited(u8),
}

/// Sends messages from several threads.
#[derive(Clone)]
pub(super) struct Sender(Arc<Mutex<Box<dyn Write + Send>>>);

impl Sender {
    pub(super) fn new(stream: Box<dyn Write + Send>) -> Sender {
        Sender(Arc::new(Mutex::new(stream)))
    }

    pub(super) fn send(&self, message: &impl Serialize) -> io::Result<()> {
        let payload = postcard::to_vec(message).map_err(io::Error::other)?;
        let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
        let mut stream = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        stream.write_all(&[&length.to_le_bytes()[..], &payload].concat())
    }
}

pub(super) fn receive<T: DeserializeOwned>(stream: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::other("a message is too long"));
    }
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload)?;
    postcard::from_bytes(&payload).map_err(io::Error::other)
}

/// Reads what `stream` has ready. The piece is empty at its end.
pub(super) fn read_piece(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        match stream.read(&mut piece) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            length => {
                piece.truncate(length?);
                return Ok(piece);
            }
        }
    }
}
