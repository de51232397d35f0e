//! The files that browsers load, which are compiled into the binary.

macro_rules! embedded {
    ($($path:literal,)*) => { &[$(($path, include_str!(concat!("web/", $path))),)*] };
}

/// The path in `web/` and the text of each script, stylesheet and image.
pub(super) const FILES: &[(&str, &str)] = embedded![
    "actions/apps.js",
    "actions/definition.js",
    "actions/keys.js",
    "actions/nodes.js",
    "actions/secrets.js",
    "console.css",
    "icon.svg",
    "lib/address.js",
    "lib/api.js",
    "lib/bytes.js",
    "lib/diff.js",
    "lib/format.js",
    "lib/live.js",
    "lib/samples.js",
    "lib/scales.js",
    "lib/status.js",
    "lib/tree.js",
    "main.js",
    "parts/dialog.js",
    "parts/frame.js",
    "parts/graph.js",
    "parts/icons.js",
    "parts/layout.js",
    "parts/table.js",
    "parts/text.js",
    "parts/toast.js",
    "parts/verdict.js",
    "sections.js",
    "vendor/lit-html/lit-html.js",
    "vendor/smol-toml/date.js",
    "vendor/smol-toml/error.js",
    "vendor/smol-toml/extract.js",
    "vendor/smol-toml/index.js",
    "vendor/smol-toml/parse.js",
    "vendor/smol-toml/primitive.js",
    "vendor/smol-toml/stringify.js",
    "vendor/smol-toml/struct.js",
    "vendor/smol-toml/util.js",
    "views/app/data.js",
    "views/app/definition.js",
    "views/app/deploys.js",
    "views/app/index.js",
    "views/app/jobs.js",
    "views/app/logs.js",
    "views/app/placement.js",
    "views/app/status.js",
    "views/app/traffic.js",
    "views/apps.js",
    "views/audit.js",
    "views/backups.js",
    "views/faults.js",
    "views/keys/browser.js",
    "views/keys/lock.js",
    "views/keys/registry-key.js",
    "views/keys/store-key.js",
    "views/keys/value.js",
    "views/mirrors.js",
    "views/node.js",
    "views/nodes.js",
    "views/overview.js",
    "views/registry.js",
    "views/rollouts.js",
    "views/secrets.js",
    "views/service.js",
    "views/services.js",
    "views/sign-in.js",
    "views/status/apps.js",
    "views/status/data.js",
    "views/status/index.js",
    "views/status/nodes.js",
    "views/store.js",
    "views/stores.js",
    "views/tokens.js",
    "views/zones.js",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::{Path, PathBuf};

    use super::*;

    /// The console is loaded over slow links too, and without compression.
    const MAX_BYTES: usize = 320_000;

    fn scripts_and_styles(folder: &Path, found: &mut BTreeSet<PathBuf>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                scripts_and_styles(&path, found);
            } else if path.extension().is_some_and(|it| it == "js" || it == "css" || it == "svg") {
                found.insert(path);
            }
        }
    }

    #[test]
    fn every_script_and_stylesheet_is_listed() {
        let web = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/console/web");
        let mut found = BTreeSet::new();
        scripts_and_styles(&web, &mut found);
        assert_eq!(BTreeSet::from_iter(FILES.iter().map(|(path, _)| web.join(path))), found);
    }

    #[test]
    fn the_console_is_small_and_writes_no_markup_from_strings() {
        assert!(FILES.iter().map(|(_, text)| text.len()).sum::<usize>() <= MAX_BYTES);
        // An SVG file names its namespace by a URL.
        let is_checked = |path: &str| !path.starts_with("vendor/") && path != "icon.svg";
        for (path, text) in FILES.iter().filter(|(path, _)| is_checked(path)) {
            for forbidden in ["innerHTML", "insertAdjacentHTML", "http://", "https://"] {
                assert!(!text.contains(forbidden), "{path} contains {forbidden}");
            }
        }
    }
}
