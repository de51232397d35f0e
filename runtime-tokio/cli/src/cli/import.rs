//! `quorate import`: writes each [row](quorate_rows) of a file to the store.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use quorate_rows::encoding::{self, Encoding};
use quorate_rows::{Batch, End, Rows, Wanted, rows};

use super::input::open;
use super::output::{Output, note, print_failure};
use super::progress::bar;
use quorate_control::operations::keys::ImportPage;
use quorate_control::protocol::{Code, Failure, IMPORTED, ImportedDoc, RefusedDoc};
use quorate_control::session::Session;

/// The arguments of `quorate import`.
#[derive(Args, Clone, Debug)]
pub(super) struct Import {
    /// JSON objects, or a CSV or TSV table with a header, optionally gzipped; `-` reads standard
    /// input
    file: PathBuf,
    /// The field or column that contains the key [default: key]
    #[arg(long, value_name = "FIELD")]
    key: Option<String>,
    /// The field or column that contains the value [default: the whole row]
    #[arg(long, value_name = "FIELD")]
    value: Option<String>,
    /// The file's encoding if it is neither UTF-8 nor UTF-16, such as windows-1252
    #[arg(long, value_name = "NAME", value_parser = encoding::named)]
    encoding: Option<&'static Encoding>,
    /// Report rejected rows and import the rest, instead of stopping at the first
    #[arg(long)]
    keep_going: bool,
    /// Report what would be imported without writing anything
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(data: &Path, import: Import, output: &mut Output) -> Result<(), Failure> {
    let Import { file, key, value, encoding, keep_going, dry_run } = import;
    let (reader, bytes) = open(&file)?;
    let bar = bar(bytes);
    let text = encoding::utf8(Box::new(bar.wrap_read(reader)), encoding);
    let text = text.map_err(|error| {
        let code = match error.kind() {
            std::io::ErrorKind::InvalidData => Code::Usage,
            _ => Code::Failed,
        };
        Failure::new(code, format!("{}: {error}", file.display()))
    })?;
    let rows = rows(text, Wanted { key, value });
    let mut rows = rows.inspect_err(|_| bar.finish_and_clear())?;
    let session = Session::open_soon(data, false).await?;
    let mut importer = Importer {
        session,
        bar,
        keep_going,
        json: output.is_json(),
        batch: Batch::default(),
        done: ImportedDoc { dry_run, ..ImportedDoc::default() },
        refused: None,
    };
    let result = importer.all(&mut *rows).await;
    importer.bar.finish_and_clear();
    importer.done.repeated = importer.batch.repeated();
    let closed = importer.session.close().await;
    output.print(importer.done)?;
    output.end()?;
    if result.is_ok() || keep_going {
        rows.notes().iter().for_each(|warning| note(warning));
    }
    result.and(closed)
}

/// The state of a running import.
struct Importer {
    session: Session,
    bar: ProgressBar,
    keep_going: bool,
    json: bool,
    batch: Batch,
    done: ImportedDoc,
    /// The number of rejected rows, and the exit code of the first.
    refused: Option<(u64, Code)>,
}

impl Importer {
    async fn all(&mut self, rows: &mut dyn Rows) -> Result<(), Failure> {
        loop {
            let end = self.batch.fill(rows);
            // Rows before an invalid one are still imported, as the error message states.
            self.send().await?;
            match end? {
                End::Page => {}
                End::File => break,
                End::Wrong { line, why } => self.refuse(line, Failure::usage(why))?,
            }
        }
        match self.refused {
            None => Ok(()),
            Some((1, code)) => Err(Failure::new(code, "one row was refused")),
            Some((rows, code)) => Err(Failure::new(code, format!("{rows} rows were refused"))),
        }
    }

    /// Reports that the row at `line` was rejected. Returns an error unless `--keep-going` is set.
    fn refuse(&mut self, line: u64, why: Failure) -> Result<(), Failure> {
        let mut message = format!("line {line}: {why}");
        if !self.keep_going && !self.done.dry_run && self.done.entries + self.done.unchanged > 0 {
            message += "; the preceding lines were imported";
        }
        let code = why.code;
        let failure = Failure { message, ..why }.with("line", line);
        if !self.keep_going {
            return Err(failure);
        }
        self.bar.suspend(|| print_failure("", &failure, self.json));
        self.refused.get_or_insert((0, code)).0 += 1;
        Ok(())
    }

    /// Sends the current batch and waits until it is durable.
    async fn send(&mut self) -> Result<(), Failure> {
        let (page, lines) = self.batch.take();
        let (Some(first), Some(last)) = (lines.first(), lines.last()) else { return Ok(()) };
        let name = |failure: Failure| {
            let written = failure.detail.get(IMPORTED).and_then(serde_json::Value::as_u64);
            // If the node rejected the whole request, it wrote nothing.
            let outcome = match (written, failure.code) {
                (Some(0), _) | (None, Code::Refused | Code::NotFound) => "were not imported",
                _ => "may have been partly imported, so import them again",
            };
            Failure::new(failure.code, format!("lines {first} to {last} {outcome}: {failure}"))
        };
        let (dry_run, keep_going) = (self.done.dry_run, self.keep_going);
        let (bytes, page) = (page.len(), Bytes::from(page));
        let request = ImportPage { bytes, page, dry_run, keep_going };
        self.session.ask(request).await.map_err(name)?;
        let mut refused: Vec<RefusedDoc> = Vec::new();
        loop {
            match self.session.next().await {
                Ok(Some(reply)) => {
                    let Some(some) = reply.take::<ImportedDoc>() else { continue };
                    self.done.entries += some.entries;
                    self.done.unchanged += some.unchanged;
                    refused.extend(some.refused);
                }
                Ok(None) => break,
                // This failure only summarizes the rejected rows, which are reported individually.
                Err(failure) if !refused.is_empty() && !failure.unanswered => break,
                Err(failure) => return Err(name(failure)),
            }
        }
        self.bar.set_message(format!("{} entries", self.done.entries));
        for RefusedDoc { item, why } in refused {
            let line = lines.get(item as usize).copied().unwrap_or(*last);
            self.refuse(line, why)?;
        }
        Ok(())
    }
}
