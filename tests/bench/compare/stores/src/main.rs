//! Baseline that stores JSON lines directly in redb: `import FILE DATABASE` and `list DATABASE`.
//!
//! Each transaction is durable and contains as many lines as one Quorate import batch.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write, stdout};

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

const LINES: TableDefinition<'_, &str, &str> = TableDefinition::new("lines");
const AT_ONCE: usize = 4096;

type Done = Result<(), Box<dyn std::error::Error>>;

fn main() -> Done {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match &args.iter().map(String::as_str).collect::<Vec<&str>>()[..] {
        ["import", file, database] => import(file, database),
        ["list", database] => list(database),
        _ => Err("import FILE DATABASE, or list DATABASE".into()),
    }
}

fn import(file: &str, database: &str) -> Done {
    let database = Database::create(database)?;
    let mut lines = BufReader::new(File::open(file)?).lines().peekable();
    while lines.peek().is_some() {
        let write = database.begin_write()?;
        let mut table = write.open_table(LINES)?;
        for line in lines.by_ref().take(AT_ONCE) {
            let line = line?;
            // Lines have the form `{"key": "…", …}`, and keys contain no quotes.
            let key = line.split('"').nth(3).ok_or("a line without a key")?;
            table.insert(key, &line[..])?;
        }
        drop(table);
        write.commit()?;
    }
    Ok(())
}

fn list(database: &str) -> Done {
    let database = Database::open(database)?;
    let read = database.begin_read()?;
    let mut out = BufWriter::new(stdout().lock());
    for entry in read.open_table(LINES)?.iter()? {
        let (key, line) = entry?;
        writeln!(out, "{} {}", key.value(), line.value())?;
    }
    Ok(out.flush()?)
}
