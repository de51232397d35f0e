//! The parameters that several subjects share.

pub(super) const KEY: &[(&str, &str)] = &[
    ("key", "The key, as an alternative to giving it in the path"),
    ("key_hex", "`key`, encoded in hexadecimal"),
];
pub(super) const LIST_QUERY: &[(&str, &str)] = &[
    ("prefix", "Include only keys that start with this prefix"),
    ("prefix_hex", "`prefix`, encoded in hexadecimal"),
    ("after", "Start after this key, for pagination"),
    ("after_hex", "`after`, encoded in hexadecimal"),
    ("limit", "Maximum number of keys to return"),
];
pub(super) const WATCH_QUERY: &[(&str, &str)] = &[
    ("prefix", "Include only keys that start with this prefix"),
    ("prefix_hex", "`prefix`, encoded in hexadecimal"),
    ("key", "Watch only this key"),
    ("key_hex", "`key`, encoded in hexadecimal"),
];
pub(super) const LAST_EVENT_ID: (&str, &str) =
    ("Last-Event-ID", "The id of the last event received; resumes the watch after it");
pub(super) const UNCHANGED: (&str, &str) =
    ("304", "The value still has the ETag in `If-None-Match`");
