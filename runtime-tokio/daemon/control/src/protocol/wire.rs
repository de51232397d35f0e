//! The JSON lines of requests and replies. A node and a command of the previous release read the same.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde::de::Error as _;
use serde_json::value::RawValue;
use serde_json::{Error, Result};

use super::failure::Failure;
use super::reply::{FindDecoder, Reply, Tags};
use super::tagged::{self, split_tag, tagged};

/// A group of operations, whose requests share an envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// No envelope: `{"request": NAME, …}`.
    Plain,
    App,
    Backup,
    Cluster,
    Event,
    JoinToken,
    Key,
    Mirror,
    Names,
    Rollout,
    Service,
    Snapshot,
    Store,
    Token,
    Zone,
}

const ENVELOPES: [(Family, &str); 14] = [
    (Family::App, "app"),
    (Family::Backup, "backup"),
    (Family::Cluster, "cluster"),
    (Family::Event, "event"),
    (Family::JoinToken, "join_token"),
    (Family::Key, "key"),
    (Family::Mirror, "mirror"),
    (Family::Names, "names"),
    (Family::Rollout, "rollout"),
    (Family::Service, "service"),
    (Family::Snapshot, "snapshot"),
    (Family::Store, "store"),
    (Family::Token, "token"),
    (Family::Zone, "zone"),
];

impl Family {
    /// Returns whether all of its operations need a running node.
    pub(crate) fn is_online(self) -> bool {
        use Family::{App, Backup, Cluster, Event, Mirror, Rollout, Service, Zone};
        matches!(self, App | Backup | Cluster | Event | Mirror | Rollout | Service | Zone)
    }

    /// Returns whether its replies have ids of nodes or maintainers, as a rule.
    pub(crate) fn shows_ids(self) -> bool {
        use Family::{App, Key, Mirror, Rollout, Service, Store, Zone};
        matches!(self, App | Key | Mirror | Rollout | Service | Store | Zone)
    }

    fn has_timeout(self) -> bool {
        matches!(self, Family::App | Family::Cluster | Family::Service)
    }

    /// Returns whether `ask` is `{FAMILY: NAME, …}`, rather than `{NAME: {…}}` or only `NAME`.
    fn is_tagged(self) -> bool {
        matches!(self, Family::Names | Family::Snapshot | Family::Store)
    }
}

/// A request's line, taken apart.
#[derive(Debug, PartialEq)]
pub(crate) struct RequestLine {
    pub(crate) family: Family,
    pub(crate) name: String,
    pub(crate) timeout: Option<Duration>,
    /// The operation's JSON: an object, or `null` if it has no arguments.
    pub(crate) arguments: Vec<u8>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<'a> {
    timeout_ms: Option<u64>,
    #[serde(borrow)]
    ask: &'a RawValue,
}

pub(crate) const NO_ARGUMENTS: &[u8] = b"null";

impl RequestLine {
    pub(crate) fn write(&self, line: &mut Vec<u8>) {
        let RequestLine { family, name, timeout, arguments } = self;
        let Some((_, envelope)) = ENVELOPES.iter().find(|(it, _)| it == family) else {
            return write_tagged(line, "request", name, arguments);
        };

        line.extend(format!(r#"{{"request":"{envelope}","#).bytes());
        if let Some(timeout) = timeout.filter(|_| family.has_timeout()) {
            line.extend(format!(r#""timeout_ms":{},"#, timeout.as_millis()).bytes());
        }
        line.extend_from_slice(br#""ask":"#);
        if family.is_tagged() {
            write_tagged(line, envelope, name, arguments);
        } else if arguments == NO_ARGUMENTS {
            line.extend(format!(r#""{name}""#).bytes());
        } else {
            line.extend(format!(r#"{{"{name}":"#).bytes());
            line.extend_from_slice(arguments);
            line.push(b'}');
        }
        line.push(b'}');
    }

    pub(crate) fn read(line: &[u8]) -> Result<RequestLine> {
        let (name, fields) = split_tag(line, "request")?;
        let Some(&(family, envelope)) = ENVELOPES.iter().find(|(_, it)| *it == name) else {
            return Ok(RequestLine {
                family: Family::Plain,
                name,
                timeout: None,
                arguments: fields,
            });
        };

        let Envelope { timeout_ms, ask } = serde_json::from_slice(&fields)?;
        let (name, arguments) = if family.is_tagged() {
            split_tag(ask.get().as_bytes(), envelope)?
        } else if ask.get().starts_with('"') {
            (serde_json::from_str(ask.get())?, NO_ARGUMENTS.to_vec())
        } else {
            let mut variants: BTreeMap<String, &RawValue> = serde_json::from_str(ask.get())?;
            let only = variants.pop_first().filter(|_| variants.is_empty());
            let (name, arguments) = only.ok_or_else(|| Error::custom("`ask` needs one field"))?;
            (name, arguments.get().into())
        };
        Ok(RequestLine { family, name, timeout: timeout_ms.map(Duration::from_millis), arguments })
    }
}

/// Writes the object `fields` with one more field at its front.
fn write_tagged(line: &mut Vec<u8>, tag: &str, name: &str, fields: &[u8]) {
    line.extend(format!(r#"{{"{tag}":"{name}""#).bytes());
    match fields {
        NO_ARGUMENTS | b"{}" => line.push(b'}'),
        [b'{', rest @ ..] => {
            line.push(b',');
            line.extend_from_slice(rest);
        }
        _ => panic!("`{name}` must be a JSON object"),
    }
}

tagged! { "reply"
    /// The replies that are not documents. `bytes` raw bytes follow the line.
    pub enum Frame {
        Lines { bytes: usize },
        Piece { bytes: usize },
        Starting { percent: u64 },
        Failure(Failure),
        End,
    }
}

const FRAMES: [&str; 5] = ["lines", "piece", "starting", "failure", "end"];

/// Appends a reply's line, and its raw bytes if it has any.
pub fn append_reply(lines: &mut Vec<u8>, reply: &Reply) {
    let (frame, payload): (Frame, &[u8]) = match reply {
        Reply::Document(document) => {
            let mut fields = Vec::new();
            document.write_json(&mut fields);
            let Tags { reply, answer } = document.tags();
            match answer {
                Some(answer) => {
                    let mut inner = Vec::with_capacity(fields.len() + 32);
                    write_tagged(&mut inner, "answer", answer, &fields);
                    write_tagged(lines, "reply", reply, &inner);
                }
                None => write_tagged(lines, "reply", reply, &fields),
            }
            return lines.push(b'\n');
        }
        Reply::Lines(text) => (Frame::Lines { bytes: text.len() }, text),
        Reply::Piece(piece) => (Frame::Piece { bytes: piece.len() }, piece),
        Reply::Starting { percent } => (Frame::Starting { percent: *percent }, b""),
        Reply::Failure(failure) => (Frame::Failure(failure.clone()), b""),
        Reply::End => (Frame::End, b""),
    };

    serde_json::to_writer(&mut *lines, &frame).expect("replies are always serializable");
    lines.push(b'\n');
    lines.extend_from_slice(payload);
}

/// A reply's line.
pub(crate) enum ReplyLine {
    Whole(Reply),
    /// This many raw bytes follow, and complete the reply.
    Announces(usize, fn(Vec<u8>) -> Reply),
}

impl ReplyLine {
    pub(crate) fn read(line: &[u8], expected: FindDecoder) -> Result<ReplyLine> {
        let (reply, fields) = split_tag(line, "reply")?;
        if FRAMES.contains(&reply.as_str()) {
            return Ok(match tagged::read(line)? {
                Frame::Lines { bytes } => ReplyLine::Announces(bytes, Reply::Lines),
                Frame::Piece { bytes } => ReplyLine::Announces(bytes, |it| Reply::Piece(it.into())),
                Frame::Starting { percent } => ReplyLine::Whole(Reply::Starting { percent }),
                Frame::Failure(failure) => ReplyLine::Whole(Reply::Failure(failure)),
                Frame::End => ReplyLine::Whole(Reply::End),
            });
        }

        let (decode, fields) = match expected(Tags { reply: &reply, answer: None }) {
            Some(decode) => (decode, fields),
            None => {
                let unexpected = |name: &str| Error::custom(format!("unexpected reply `{name}`"));
                let (answer, fields) =
                    split_tag(&fields, "answer").map_err(|_| unexpected(&reply))?;
                let decode = expected(Tags { reply: &reply, answer: Some(&answer) });
                (decode.ok_or_else(|| unexpected(&answer))?, fields)
            }
        };
        Ok(ReplyLine::Whole(Reply::Document(decode(&fields)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(
        family: Family,
        name: &str,
        timeout_ms: Option<u64>,
        arguments: &str,
    ) -> RequestLine {
        let timeout = timeout_ms.map(Duration::from_millis);
        RequestLine { family, name: name.into(), timeout, arguments: arguments.into() }
    }

    #[test]
    fn each_envelope_has_the_released_form() {
        for (parts, line) in [
            (
                request(Family::Plain, "get", None, r#"{"key":"k"}"#),
                r#"{"request":"get","key":"k"}"#,
            ),
            (request(Family::Plain, "ping", None, "{}"), r#"{"request":"ping"}"#),
            (request(Family::Token, "list", None, "null"), r#"{"request":"token","ask":"list"}"#),
            (
                request(Family::App, "stop", Some(5), r#"{"name":"a"}"#),
                r#"{"request":"app","timeout_ms":5,"ask":{"stop":{"name":"a"}}}"#,
            ),
            (
                request(Family::Store, "prune", None, r#"{"dry_run":true}"#),
                r#"{"request":"store","ask":{"store":"prune","dry_run":true}}"#,
            ),
        ] {
            let mut written = Vec::new();
            parts.write(&mut written);
            assert_eq!(String::from_utf8(written).unwrap(), line);
            assert_eq!(RequestLine::read(line.as_bytes()).unwrap(), parts);
        }
    }

    #[test]
    fn tags_are_read_at_any_position_and_nesting() {
        let line = br#"{ "ask": { "dry_run": true, "store": "prune" }, "request": "store" }"#;
        let expected = request(Family::Store, "prune", None, r#"{"dry_run":true}"#);
        assert_eq!(RequestLine::read(line).unwrap(), expected);
    }

    #[test]
    fn a_reply_of_another_operation_is_an_error() {
        let error = ReplyLine::read(br#"{"reply":"app","answer":"done"}"#, |_| None).err().unwrap();
        assert_eq!(error.to_string(), "unexpected reply `done`");
        let end = ReplyLine::read(br#"{"reply":"end","since":9}"#, |_| None);
        assert!(matches!(end, Ok(ReplyLine::Whole(Reply::End))));
    }
}
