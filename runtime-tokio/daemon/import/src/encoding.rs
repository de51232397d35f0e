//! Converts input text to UTF-8. It may be compressed with gzip, in UTF-16, or in a code page that
//! the user names.
//!
//! An ambiguous encoding is never guessed, and undecodable bytes are never replaced.

use std::io::{self, BufRead, BufReader, Cursor, Error, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE};
use flate2::bufread::GzDecoder;

pub use encoding_rs::Encoding;

/// The error message for invalid UTF-8 when no encoding was given.
pub(crate) const NOT_UTF8: &str = "it is not UTF-8; if it was saved in a code page, specify that, for example with --encoding windows-1252";

/// The magic bytes of unsupported file formats, each with advice for the user.
const UNSUPPORTED_FORMATS: [(&[u8], &str); 5] = [
    (b"\xff\xfe\0\0", "UTF-32: save it as UTF-8"),
    (b"PK\x03\x04", "a workbook or a ZIP archive: save the table as CSV, or unpack it"),
    (b"\xfd7zX", "compressed with xz: use `xz -dc FILE | quorate import -`"),
    (b"\x28\xb5\x2f\xfd", "compressed with Zstandard: use `zstd -dc FILE | quorate import -`"),
    (b"BZh", "compressed with bzip2: use `bzip2 -dc FILE | quorate import -`"),
];
const GZIP: &[u8] = b"\x1f\x8b";
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Returns the encoding with this name, as used on the web.
///
/// # Errors
///
/// Fails if no encoding has this name.
pub fn named(name: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label(name.as_bytes()).ok_or_else(|| {
        "unknown encoding: use a web encoding name such as windows-1252, shift_jis, gbk or \
         euc-kr, or convert the file first: `iconv -f CP850 -t UTF-8 FILE | quorate import -`"
            .to_owned()
    })
}

/// Returns a reader of `file` as UTF-8. If no encoding was given or detected, the bytes are passed
/// through and the caller must validate them.
///
/// # Errors
///
/// Fails if the file cannot be read, or is in a known unsupported format.
pub fn utf8(
    file: Box<dyn Read + Send>,
    encoding: Option<&'static Encoding>,
) -> io::Result<Box<dyn BufRead + Send>> {
    let (head, file) = peek_head(file)?;
    let (head, file) = match head.starts_with(GZIP) {
        true => peek_head(Box::new(GzipReader(Some(GzDecoder::new(BufReader::new(file))))))?,
        false => (head, file),
    };
    if let Some((_, why)) = UNSUPPORTED_FORMATS.iter().find(|(mark, _)| head.starts_with(mark)) {
        return Err(Error::new(ErrorKind::InvalidData, *why));
    }
    let shows = match head[..] {
        // UTF-16 is recognizable even without a byte order mark, because an input file starts with
        // ASCII.
        [0xff, 0xfe, ..] | [1..=255, 0, 1..=255, 0] => Some(UTF_16LE),
        [0xfe, 0xff, ..] | [0, 1..=255, 0, 1..=255] => Some(UTF_16BE),
        _ if head.starts_with(BYTE_ORDER_MARK) => Some(UTF_8),
        _ => None,
    };
    let file = BufReader::with_capacity(1 << 16, file);
    match shows.or(encoding) {
        None => Ok(Box::new(file)),
        Some(encoding) => {
            let decoder = encoding.new_decoder_with_bom_removal();
            let recoded = DecodingReader { file, decoder, broken: false, ended: false };
            Ok(Box::new(BufReader::new(recoded)))
        }
    }
}

/// Decompresses a gzip file, which may have several members and trailing zero padding, as tapes and
/// disk images leave it.
struct GzipReader<R>(Option<GzDecoder<BufReader<R>>>);

impl<R: Read> Read for GzipReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(part) = &mut self.0 {
            let count = part.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            let Some(mut file) = self.0.take().map(GzDecoder::into_inner) else { break };
            let mut padded = false;
            loop {
                let rest = file.fill_buf()?;
                let zeros = rest.iter().take_while(|byte| **byte == 0).count();
                padded |= zeros > 0;
                match rest.len() {
                    0 => return Ok(0),
                    all if zeros == all => file.consume(all),
                    _ if padded => {
                        let message = "the gzip data is followed by uncompressed data";
                        return Err(Error::new(ErrorKind::InvalidData, message));
                    }
                    _ => break,
                }
            }
            self.0 = Some(GzDecoder::new(file));
        }
        Ok(0)
    }
}

/// Returns up to the first four bytes, and a reader of the whole file including them.
fn peek_head(mut file: Box<dyn Read + Send>) -> io::Result<(Vec<u8>, Box<dyn Read + Send>)> {
    let mut head = Vec::new();
    file.by_ref().take(4).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(file))))
}

/// Decodes a file in another encoding to UTF-8, up to the first invalid byte.
struct DecodingReader<R> {
    file: R,
    decoder: Decoder,
    broken: bool,
    ended: bool,
}

impl<R: BufRead> Read for DecodingReader<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while !self.ended && !to.is_empty() {
            if self.broken {
                let why = format!(
                    "it is not valid {}: specify its encoding",
                    self.decoder.encoding().name()
                );
                return Err(Error::new(ErrorKind::InvalidData, why));
            }
            let bytes = self.file.fill_buf()?;
            let last = bytes.is_empty();
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, to, last);
            self.file.consume(read);
            match result {
                DecoderResult::Malformed(..) => self.broken = true,
                DecoderResult::InputEmpty => self.ended = last,
                DecoderResult::OutputFull => {}
            }
            if written > 0 {
                return Ok(written);
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read(bytes: &[u8], encoding: Option<&str>) -> io::Result<String> {
        let encoding = encoding.map(|name| named(name).unwrap());
        let mut text = Vec::new();
        utf8(Box::new(Cursor::new(bytes.to_vec())), encoding)?.read_to_end(&mut text)?;
        Ok(String::from_utf8(text).unwrap())
    }

    #[test]
    fn a_detectable_encoding_is_used() {
        let text = "key,name\r\nada,Lövelace 👩‍🔧\r\n";
        let wide = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(bytes).collect()
        };
        let (little, big) = (wide(u16::to_le_bytes), wide(u16::to_be_bytes));
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packed.write_all(&little).unwrap();
        let files = [
            text.as_bytes().to_vec(),
            [BYTE_ORDER_MARK, text.as_bytes()].concat(),
            [&[0xff, 0xfe][..], &little].concat(),
            [&[0xfe, 0xff][..], &big].concat(),
            packed.finish().unwrap(),
            little,
            big,
        ];
        for file in files {
            assert_eq!(read(&file, None).unwrap(), text);
        }
        assert_eq!(read(b"", None).unwrap(), "");
    }

    #[test]
    fn a_code_page_is_named_and_nothing_is_replaced() {
        assert_eq!(read(b"L\xf6w \x80", Some("windows-1252")).unwrap(), "Löw €");
        assert_eq!(read(b"\x83\x65", Some("shift_jis")).unwrap(), "テ");
        assert!(read(b"ok \x83", Some("shift_jis")).is_err());
        assert!(named("klingon").is_err());
        assert!(read(b"PK\x03\x04...", None).unwrap_err().to_string().contains("CSV"));
    }
}
