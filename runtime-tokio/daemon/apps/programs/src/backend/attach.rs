//! Attaches to the standard streams of a container. After the engine's response, the connection is no
//! longer HTTP.

use std::io::{self, BufRead, BufReader, Read, Take, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::engine::Engine;

/// Timeout for the engine's response.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of the response's headers, in bytes.
const MAX_HEADER_BYTES: u64 = 16 << 10;
/// The stream number in the header of a frame of standard output.
const STDOUT: u8 = 1;

/// A container's standard output. Reading it also copies its standard error to this process's.
pub(super) struct Output(Take<BufReader<UnixStream>>);

/// Returns the input and the output of the container `name`, which need not be running yet. Blocks.
pub(super) fn open(engine: &Engine, name: &str) -> io::Result<(UnixStream, Output)> {
    let mut stream = UnixStream::connect(&engine.socket)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let request = format!(
        "POST /containers/{name}/attach?stream=true&stdin=true&stdout=true&stderr=true HTTP/1.1\r\n\
         Host: engine\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 0\r\n\r\n"
    );
    stream.write_all(request.as_bytes())?;
    let mut response = BufReader::new(stream.try_clone()?).take(MAX_HEADER_BYTES);
    let lines = response.by_ref().lines();
    let head = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head = head.collect::<io::Result<Vec<String>>>()?;
    let status = head.first().map_or("nothing", String::as_str);
    if !matches!(status.split(' ').nth(1), Some("101" | "200")) {
        return Err(io::Error::other(format!("the engine responded with {status}")));
    }
    stream.set_read_timeout(None)?;
    response.set_limit(0);
    Ok((stream, Output(response)))
}

impl Read for Output {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // The limit is what remains of the current frame.
        while self.0.limit() == 0 {
            let mut header = [0; 8];
            self.0.get_mut().read_exact(&mut header)?;
            let [stream, _, _, _, length @ ..] = header;
            self.0.set_limit(u32::from_be_bytes(length).into());
            if stream != STDOUT {
                io::copy(&mut self.0, &mut io::stderr())?;
            }
        }
        self.0.read(buffer)
    }
}
