//! What zones say to each other: a question and its answer, on a stream to a room of the other node. Whoever asks shows the secret
//! that zones share; which node it is makes no difference, since they are in no mesh together.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::FileOwner;
use quorate_core::apps::words::{Id, Name};
use quorate_core::apps::zone::proof::Positions;
use quorate_core::apps::zone::witness::Ask;
use quorate_core::apps::zone::{Gate, Said, Wish, ZoneId};
use quorate_core::ticket::{from_text, letters, to_text};
use quorate_runtime_tokio::streams::{Stream, Streams};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::spoken::say;

/// What a zone is told by one that has parted from it.
pub const VOID_TICKET: &str = "the ticket is not good any more, or not for this cluster";
/// Where zones speak.
pub(super) const ROOM: &str = "zones";
/// The longest word: a definition with all that it may hold.
pub(super) const MAX_WORD_BYTES: usize = 1 << 20;
/// A question is answered within so long.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// What the text of a [`Pass`] begins with.
const PREFIX: &str = "quoratezone1";

/// What is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) app: Name,
    pub(super) secret: String,
    pub(super) what: What,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum What {
    /// Which application it is.
    Meet,
    /// Hear what this zone says, and answer. Who copies databases says how far they are, and waits a moment for more.
    Said(Box<Said>, Option<Positions>),
    /// The pages of a database. They follow in both directions, as between copies.
    Pages(Name),
    /// Hear what this zone says, and grant this or not, if you are that zone.
    Vote(Box<Said>, Ask, ZoneId),
}

/// What is answered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    /// Why not.
    Refused(String),
    Met(Met),
    Said {
        said: Box<Said>,
        /// What this node has, if the application is this zone's and the node has all of it.
        stands: Option<Positions>,
        /// For whom the program has ended: what stands there is all that it did.
        given: Option<Wish>,
        /// Why the program does not run there, though nothing is wrong.
        rests: Option<Rests>,
    },
    Pages,
    Voted {
        said: Box<Said>,
        granted: bool,
    },
    /// The zone that was asked for its vote does not know the application any more.
    Unknown,
}

/// For each database, the owner and mode of its file on the primary, then those of the directories above it.
pub(super) type Ownership = BTreeMap<Name, Vec<FileOwner>>;

/// Follows an [`Answer::Said`] in the same frame. Earlier versions ignore it, and send none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trailer {
    /// The answer rests on a read from the node's majority.
    pub(super) is_confirmed: bool,
    /// See [`quorate_core::apps::zone::proof::Attestation::in_sync`].
    pub(super) in_sync: BTreeSet<Id>,
    /// See [`quorate_core::apps::zone::proof::Attestation::is_handing_over`].
    pub(super) is_handing_over: bool,
    /// [`Ownership`] as JSON.
    pub(super) ownership: Vec<u8>,
}

/// Why a program does not run where it is at home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Rests {
    /// Somebody has stopped it.
    Stopped,
    /// The node is being stopped in order, and knows of no other that runs it.
    Leaves,
}

/// What a zone says to a newcomer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Met {
    /// What it says of the application's owner.
    pub said: Said,
    /// What runs there, as JSON.
    definition: Vec<u8>,
}

impl Met {
    pub(super) fn new(said: Said, definition: &Definition) -> Met {
        Met { said, definition: quorate_core::apps::record::encode(definition) }
    }

    /// What runs there, if this version can read it.
    #[must_use]
    pub fn definition(&self) -> Option<Definition> {
        serde_json::from_slice(&self.definition).ok()
    }
}

/// What lets another cluster follow an application, as a line of text. Whoever has it can read the databases, and take the application
/// over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pass {
    /// Which application.
    pub app: Name,
    /// See [`quorate_core::apps::zone::Zone::secret`].
    pub secret: String,
    /// The cluster that it is from.
    pub zone: ZoneId,
    /// Where that is reached.
    pub gates: Vec<Gate>,
}

impl std::fmt::Display for Pass {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let bytes = postcard::to_allocvec(self).map_err(|_| std::fmt::Error)?;
        write!(f, "{PREFIX}{}", to_text(bytes))
    }
}

impl std::str::FromStr for Pass {
    type Err = String;

    fn from_str(text: &str) -> Result<Pass, String> {
        let text = letters(text);
        let rest = text.strip_prefix(PREFIX);
        let rest =
            rest.ok_or("this is no ticket of a zone: `quorate zone invite APP` prints one")?;
        let pass = from_text(rest).and_then(|bytes| postcard::from_bytes(&bytes).ok());
        pass.ok_or_else(|| {
            "the ticket is incomplete or mistyped: copy the whole of it again".to_owned()
        })
    }
}

impl Pass {
    /// Asks the cluster that it is from, by any of its nodes.
    pub(crate) async fn meet(&self, streams: &Streams) -> Result<Met, String> {
        let mut last = "it names no node".to_owned();
        for gate in &self.gates {
            let question =
                Question { app: self.app.clone(), secret: self.secret.clone(), what: What::Meet };
            match ask(streams, gate, &question).await {
                Ok((Answer::Met(met), _)) => return Ok(met),
                Ok((Answer::Refused(why), _)) => last = why,
                Ok(_) => last = "it answers something else than it was asked".to_owned(),
                Err(error) => last = format!("{}: {error}", gate.address),
            }
        }
        Err(last)
    }
}

/// Asks a node of another zone. The stream goes on where the answer says so.
pub(super) async fn ask(
    streams: &Streams,
    gate: &Gate,
    question: &Question,
) -> io::Result<(Answer, Stream)> {
    exchange(streams, gate, question).await.map(|(answer, _, stream)| (answer, stream))
}

/// Like [`ask`], and also returns the answer's trailer.
pub(super) async fn exchange(
    streams: &Streams,
    gate: &Gate,
    question: &Question,
) -> io::Result<(Answer, Option<Trailer>, Stream)> {
    let room = format!("{}/{ROOM}", gate.address);
    let asked = async {
        let mut stream = streams.open(&room, gate.node.0).await?;
        say(&mut stream, std::slice::from_ref(question)).await?;
        let length = stream.read_u32_le().await? as usize;
        if length > MAX_WORD_BYTES {
            return Err(io::Error::other(format!("an answer of {length} bytes is too long")));
        }
        let mut frame = vec![0; length];
        stream.read_exact(&mut frame).await?;
        let (answer, trailer) = decode(&frame).map_err(io::Error::other)?;
        Ok((answer, trailer, stream))
    };
    timeout(PATIENCE, asked).await?
}

fn decode(frame: &[u8]) -> postcard::Result<(Answer, Option<Trailer>)> {
    let (answer, rest) = postcard::take_from_bytes(frame)?;
    let trailer = (!rest.is_empty()).then(|| postcard::from_bytes(rest)).transpose()?;
    Ok((answer, trailer))
}

#[cfg(test)]
mod tests {
    use quorate_core::apps::zone::Zone;

    use super::*;

    #[test]
    fn earlier_versions_ignore_the_trailer_and_are_recognised_by_its_absence() {
        let said = Box::new(Zone::new(ZoneId([1; 16]), String::new()).says(Vec::new()));
        let answer = Answer::Said { said, stands: None, given: None, rests: None };
        let trailer = Trailer { is_confirmed: true, ..Trailer::default() };
        let new = postcard::to_allocvec(&(&answer, &trailer)).unwrap();
        assert!(matches!(postcard::from_bytes(&new), Ok(Answer::Said { .. })));
        assert_eq!(decode(&new).unwrap().1, Some(trailer));
        assert_eq!(decode(&postcard::to_allocvec(&answer).unwrap()).unwrap().1, None);
    }
}
