//! Generates the Kotlin and Swift sources from a build of `quorate-mobile`. The generator must have
//! the same UniFFI version as the library, which sharing the workspace's lock file guarantees.

use std::process::ExitCode;

use uniffi_bindgen::bindings::{GenerateOptions, TargetLanguage, generate};

const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/config.toml");

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [library, output] = &args[..] else {
        eprintln!("usage: quorate-mobile-bindgen LIBRARY OUTPUT-DIRECTORY");
        return ExitCode::from(2);
    };
    for (language, folder) in [(TargetLanguage::Kotlin, "kotlin"), (TargetLanguage::Swift, "swift")]
    {
        let options = GenerateOptions {
            languages: vec![language],
            source: library.into(),
            out_dir: format!("{output}/{folder}").into(),
            config_override: Some(CONFIG.into()),
            ..GenerateOptions::default()
        };
        if let Err(error) = generate(options) {
            eprintln!("cannot generate the {folder} sources from {library}: {error:#}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
