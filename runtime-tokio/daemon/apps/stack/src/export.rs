//! The files with which plain Compose runs a stack from a copy of its volume.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use quorate_apps::image::pinned_id;
use quorate_apps::stack::Stack;
use serde_json::{Value as Json, json};

use crate::model::{entries_mut, services};
use crate::project::{Project, SEALED};

/// A file to add to the copy.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "it has passwords")]
#[non_exhaustive]
pub struct ExportedFile {
    /// Its path in the copy.
    pub path: PathBuf,
    /// Its contents, which may have passwords.
    pub contents: Vec<u8>,
}

impl Project {
    /// Returns `compose.yaml` and the confidential files for the copy of the volume in `directory`.
    #[must_use]
    pub fn export(&self, stack: &Stack, directory: &Path) -> Vec<ExportedFile> {
        let mut model = self.model.clone();
        let found =
            services(&model).map(|(name, _)| (name.clone(), anonymous_targets(directory, name)));
        let found: BTreeMap<String, Vec<String>> = found.collect();
        self.add_image_volumes(&mut model, &found);
        for (name, service) in entries_mut(&mut model, "services") {
            let image = stack.services.get(name).map(|it| &it.image);
            // Only the node that has built such an image has its name, which may have moved on since.
            let image = image
                .map(|it| pinned_id(it).map_or_else(|| it.clone(), |id| format!("sha256:{id}")));
            image.into_iter().for_each(|image| service["image"] = json!(image));
        }
        let mut yaml = String::new();
        write_yaml(&model, 0, &mut yaml);
        let contents = format!("{}\n", yaml.trim_start()).into_bytes();
        let sealed = self.sealed_files().map(|(name, contents)| ExportedFile {
            path: format!("{SEALED}{name}").into(),
            contents,
        });
        sealed.chain([ExportedFile { path: "compose.yaml".into(), contents }]).collect()
    }
}

/// Returns the paths for which the volume has anonymous volumes of a service.
fn anonymous_targets(directory: &Path, service: &str) -> Vec<String> {
    let all =
        fs::read_dir(directory.join("anonymous").join(service)).into_iter().flatten().flatten();
    let unescape =
        |it: fs::DirEntry| it.file_name().to_string_lossy().replace("%2F", "/").replace("%25", "%");
    let mut targets: Vec<String> = all.map(unescape).collect();
    targets.sort();
    targets
}

/// Appends a value that follows a key or a hyphen. A string in JSON is also one in YAML.
fn write_yaml(value: &Json, depth: usize, out: &mut String) {
    let indent = "  ".repeat(depth);
    let is_plain = |key: &str| {
        key.starts_with(|first: char| first.is_ascii_alphabetic())
            && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
            && !["true", "false", "null"].contains(&key.to_lowercase().as_str())
    };
    match value {
        Json::Object(all) if !all.is_empty() => {
            for (key, value) in all {
                let key = if is_plain(key) { key.clone() } else { json!(key).to_string() };
                write!(out, "\n{indent}{key}:").expect("a string can grow");
                write_yaml(value, depth + 1, out);
            }
        }
        Json::Array(all) if !all.is_empty() => {
            for item in all {
                let mut text = String::new();
                write_yaml(item, depth + 1, &mut text);
                write!(out, "\n{indent}- {}", text.trim_start()).expect("a string can grow");
            }
        }
        scalar => write!(out, " {scalar}").expect("a string can grow"),
    }
}
