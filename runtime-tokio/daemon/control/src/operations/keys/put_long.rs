//! `quorate put`, for a value of any size.

use crate::declaration::prelude::*;
use crate::protocol::WrittenDoc;

pub(super) const DECLARATION: Declaration = declare::<PutLong>();

/// Stores the blob that follows this request. The blob is sent in pieces, each preceded by its length as a
/// little-endian `u32`, and ends with an empty piece. If `key` names an artifact, the node encrypts it.
///
/// [`Session::put_long`](crate::session::Session::put_long) sends it, and the server passes it to
/// [`crate::blob_stream`], because a handler cannot read from the connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PutLong {
    pub key: Blob,
}

impl Operation for PutLong {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "put_long";
    type Reply = WrittenDoc;

    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, _: Context<'_>, _: &Replies<WrittenDoc>) -> Result<(), Failure> {
        Err(Failure::usage("a blob can only be uploaded over the connection that carries it"))
    }
}
