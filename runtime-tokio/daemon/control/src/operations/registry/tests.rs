//! The JSON of the registry's requests and replies.

use std::time::Duration;

use super::Put;
use crate::declaration::Request;
use crate::operations::parse;
use crate::protocol::cluster::{ChangeDoc, FenceDoc, GivenDoc, KeyDoc};
use crate::protocol::wire::{ReplyLine, append_reply};
use crate::protocol::{Blob, Reply, ReplyType};

#[test]
fn requests_and_replies_round_trip() {
    let given = GivenDoc {
        previous: Some(7),
        fence: Some(FenceDoc { name: Blob::from(&b"jobs"[..]), token: 3 }),
    };
    let operation =
        Put { key: Blob::from(&b"\xff"[..]), value: Blob::default(), lease: None, given };
    let (mut request, mut line) = (Request::within(Duration::from_secs(5), operation), Vec::new());
    request.append_to(&mut line);
    assert_eq!(format!("{request:?}"), format!("{:?}", parse(line.trim_ascii_end()).unwrap()));

    let change = ChangeDoc::Put {
        revision: 9,
        item: KeyDoc {
            key: Blob::from(&b"k"[..]),
            value: Blob::from(&b"\xfe"[..]),
            create_revision: 4,
            mod_revision: 9,
            version: 2,
            lease: None,
        },
    };
    line.clear();
    append_reply(&mut line, &Reply::Document(change.clone().erase()));
    let Ok(ReplyLine::Whole(read)) =
        ReplyLine::read(line.trim_ascii_end(), ChangeDoc::find_decoder)
    else {
        panic!("{}", line.escape_ascii())
    };
    assert_eq!(read.take(), Some(change));

    let unknown = r#"{"request":"cluster","timeout_ms":1,"ask":{"get":{"key":"k","kee":1}}}"#;
    assert!(parse(unknown.as_bytes()).is_err());
}
