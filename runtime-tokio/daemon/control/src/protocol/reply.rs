//! Replies, and the types of the documents in them.
//!
//! An operation names the [`ReplyType`] that it sends. Between the handler and the reader the type is erased, so
//! that the code in between is compiled once.

use std::any::Any;
use std::fmt::Debug;

use bytes::Bytes;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::failure::Failure;
use super::tagged;

/// One of a node's replies to a request.
#[derive(Debug)]
pub enum Reply {
    Document(Box<dyn AnyDocument>),
    /// Complete lines of output that the node has formatted.
    Lines(Vec<u8>),
    /// One piece of a blob or a file.
    Piece(Bytes),
    /// The node is still starting and has read `percent` of its record log. The request is
    /// answered once startup completes.
    Starting {
        percent: u64,
    },
    Failure(Failure),
    End,
}

impl Reply {
    /// Returns the document, if it has this type.
    #[must_use]
    pub fn get<D: Document>(&self) -> Option<&D> {
        let Reply::Document(document) = self else { return None };
        (&**document as &dyn Any).downcast_ref()
    }

    /// Returns the document, if it has this type or one of these types.
    #[must_use]
    pub fn take<R: ReplyType>(self) -> Option<R> {
        let Reply::Document(document) = self else { return None };
        R::downcast(document).ok()
    }

    /// Returns the document as `--json` prints it.
    #[must_use]
    pub fn document(&self) -> Option<Value> {
        let Reply::Document(document) = self else { return None };
        Some(document.to_value())
    }
}

/// The fields that precede a document's own on the socket, and identify its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tags<'a> {
    pub reply: &'a str,
    pub answer: Option<&'a str>,
}

impl Tags<'static> {
    /// `{"reply": REPLY, …}`
    #[must_use]
    pub const fn reply(reply: &'static str) -> Tags<'static> {
        Tags { reply, answer: None }
    }

    /// `{"reply": FAMILY, "answer": ANSWER, …}`
    #[must_use]
    pub const fn answer(family: &'static str, answer: &'static str) -> Tags<'static> {
        Tags { reply: family, answer: Some(answer) }
    }
}

/// The contents of a reply. Its JSON must be an object, so one without fields is `struct Doc {}`.
pub trait Document:
    Serialize + DeserializeOwned + JsonSchema + Debug + Send + Sync + 'static
{
    const TAGS: Tags<'static>;
    /// Whether it has the user's own bytes and goes only to the owner, so that nothing in it is redacted.
    const IS_VERBATIM: bool = false;

    /// Returns the size of the stored values in it. A large document waits until the client has read the others.
    fn value_bytes(&self) -> usize {
        0
    }
}

/// A [`Document`] of any type.
pub trait AnyDocument: Any + Debug + Send + Sync {
    fn tags(&self) -> Tags<'static>;
    fn is_verbatim(&self) -> bool;
    fn stored_bytes(&self) -> usize;
    fn write_json(&self, to: &mut Vec<u8>);
    fn to_value(&self) -> Value;
    fn decoder(&self) -> Decode;
}

impl<D: Document> AnyDocument for D {
    fn tags(&self) -> Tags<'static> {
        D::TAGS
    }

    fn is_verbatim(&self) -> bool {
        D::IS_VERBATIM
    }

    fn stored_bytes(&self) -> usize {
        self.value_bytes()
    }

    fn write_json(&self, to: &mut Vec<u8>) {
        serde_json::to_writer(to, self).expect("replies are always serializable");
    }

    fn to_value(&self) -> Value {
        serde_json::to_value(self).expect("replies are always serializable")
    }

    fn decoder(&self) -> Decode {
        decode::<D>
    }
}

/// Parses a document, without its tags.
pub type Decode = fn(&[u8]) -> serde_json::Result<Box<dyn AnyDocument>>;
/// Returns the parser for the documents with these tags, if they are expected.
pub type FindDecoder = fn(Tags<'_>) -> Option<Decode>;

fn decode<D: Document>(json: &[u8]) -> serde_json::Result<Box<dyn AnyDocument>> {
    Ok(Box::new(tagged::read::<D>(json)?))
}

/// What an operation replies with: one [`Document`], a choice of several from [`one_of!`], or [`Nothing`].
pub trait ReplyType: Sized + Send + 'static {
    fn erase(self) -> Box<dyn AnyDocument>;
    fn as_document(&self) -> &dyn AnyDocument;
    fn downcast(document: Box<dyn AnyDocument>) -> Result<Self, Box<dyn AnyDocument>>;
    fn find_decoder(tags: Tags<'_>) -> Option<Decode>;
    /// Returns the schema of each of the documents.
    fn schemas(generator: &mut SchemaGenerator) -> Vec<Value>;
}

impl<D: Document> ReplyType for D {
    fn erase(self) -> Box<dyn AnyDocument> {
        Box::new(self)
    }

    fn as_document(&self) -> &dyn AnyDocument {
        self
    }

    fn downcast(document: Box<dyn AnyDocument>) -> Result<D, Box<dyn AnyDocument>> {
        if !(&*document as &dyn Any).is::<D>() {
            return Err(document);
        }
        Ok(*(document as Box<dyn Any>).downcast().expect("the type was checked"))
    }

    fn find_decoder(tags: Tags<'_>) -> Option<Decode> {
        (tags == D::TAGS).then_some(decode::<D>)
    }

    fn schemas(generator: &mut SchemaGenerator) -> Vec<Value> {
        vec![generator.subschema_for::<D>().to_value()]
    }
}

/// The reply type of an operation that sends no document.
#[derive(Debug)]
pub enum Nothing {}

impl ReplyType for Nothing {
    fn erase(self) -> Box<dyn AnyDocument> {
        match self {}
    }

    fn as_document(&self) -> &dyn AnyDocument {
        match *self {}
    }

    fn downcast(document: Box<dyn AnyDocument>) -> Result<Nothing, Box<dyn AnyDocument>> {
        Err(document)
    }

    fn find_decoder(_: Tags<'_>) -> Option<Decode> {
        None
    }

    fn schemas(_: &mut SchemaGenerator) -> Vec<Value> {
        Vec::new()
    }
}

/// Defines a [`ReplyType`] that is one of several others. Each converts into it, and is shown as by itself.
macro_rules! one_of {
    ($(#[$meta:meta])* $vis:vis enum $name:ident { $($(#[$doc:meta])* $variant:ident($inner:ty)),+ $(,)? }) => {
        $(#[$meta])*
        #[derive(Debug)]
        #[allow(clippy::large_enum_variant, reason = "it is boxed as soon as it is sent")]
        $vis enum $name { $($(#[$doc])* $variant($inner)),+ }

        $(impl From<$inner> for $name {
            fn from(inner: $inner) -> $name {
                $name::$variant(inner)
            }
        })+

        const _: () = {
            use $crate::client::output::{Show, ShowOneOf};
            use $crate::protocol::{AnyDocument, Decode, ReplyType, Tags};

            impl ReplyType for $name {
                fn erase(self) -> Box<dyn AnyDocument> {
                    match self { $($name::$variant(inner) => inner.erase()),+ }
                }

                fn as_document(&self) -> &dyn AnyDocument {
                    match self { $($name::$variant(inner) => inner.as_document()),+ }
                }

                fn downcast(document: Box<dyn AnyDocument>) -> Result<$name, Box<dyn AnyDocument>> {
                    Err(document)$(.or_else(|other| <$inner>::downcast(other).map($name::$variant)))+
                }

                fn find_decoder(tags: Tags<'_>) -> Option<Decode> {
                    None$(.or(<$inner>::find_decoder(tags)))+
                }

                fn schemas(generator: &mut schemars::SchemaGenerator) -> Vec<serde_json::Value> {
                    [$(<$inner>::schemas(generator)),+].concat()
                }
            }

            impl ShowOneOf for $name {
                fn chosen(&mut self) -> &mut dyn Show {
                    match self { $($name::$variant(inner) => inner.chosen()),+ }
                }
            }
        };
    };
}
pub(crate) use one_of;
