//! Shortens the segments of a path that look like tokens, such as those in a link that resets a password.
//!
//! A long id looks the same, and is shortened too. Names and slugs are kept.

use std::borrow::Cow;

/// Minimum length of a segment that may be a token, in bytes.
const MIN_TOKEN_BYTES: usize = 16;
/// Number of a token's characters that are kept, to distinguish its requests from others.
const SHOWN_CHARS: usize = 4;
/// The lengths up to which a part of a segment is a word: any text such as `mp4`, a number, and letters.
const SHORT_WORD_BYTES: usize = 4;
const NUMBER_BYTES: usize = 10;
const WORD_BYTES: usize = 20;

/// Returns `path` without its tokens.
pub(crate) fn masked(path: &str) -> Cow<'_, str> {
    if !path.split('/').any(is_token) {
        return path.into();
    }
    let mask = |segment: &str| -> String {
        match is_token(segment) {
            true => segment.chars().take(SHOWN_CHARS).chain("...".chars()).collect(),
            false => segment.to_owned(),
        }
    };
    path.split('/').map(mask).collect::<Vec<String>>().join("/").into()
}

fn is_token(segment: &str) -> bool {
    // The digits of an escape such as `%20` are not a part of the next word.
    let mut pieces = segment.split('%');
    let first = pieces.next();
    let pieces = first.into_iter().chain(pieces.map(|piece| piece.get(2..).unwrap_or(piece)));
    let mut parts = pieces.flat_map(|piece| piece.split(|it: char| !it.is_ascii_alphanumeric()));
    segment.len() >= MIN_TOKEN_BYTES && !parts.all(is_word)
}

fn is_word(part: &str) -> bool {
    let count = |is_counted: fn(&u8) -> bool| part.bytes().filter(is_counted).count();
    let (length, digits) = (part.len(), count(u8::is_ascii_digit));
    // Half of random letters are capitals, and few of those in a name such as `ListOrders`.
    let is_name = digits == 0 && 4 * count(u8::is_ascii_uppercase) <= length;
    length <= SHORT_WORD_BYTES
        || (digits == length && length <= NUMBER_BYTES)
        || (is_name && length <= WORD_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_shortened() {
        for (path, shown) in [
            ("/reset/MQ/c3k9x1-5f2b8e0d47a1c96e3b70d4f8a2c51e69/", "/reset/MQ/c3k9.../"),
            ("/share/3f2b8c1e-9d4a-4e7b-a1c5-0b6d2f8e4a97/view", "/share/3f2b.../view"),
            ("/invite/xYzQ_hTrLmNpWk-sBvCd", "/invite/xYzQ..."),
            ("/bot1234567:AAHdqTcvCH1vGWJxfSe/getMe", "/bot1.../getMe"),
            ("/a/qwhzkxmvbtrplgdnsfjycuoe/84629175038264917503", "/a/qwhz.../8462..."),
        ] {
            assert_eq!(masked(path), shown);
        }
    }

    #[test]
    fn names_stay() {
        for path in [
            "/",
            "/blog/2024/how-to-install-postgres-16-on-debian.html",
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
            "/files/Annual%20report%202024%20M%C3%BCnchen.pdf",
            "/orders/12345678/a1b2c3",
        ] {
            assert_eq!(masked(path), path);
        }
    }
}
