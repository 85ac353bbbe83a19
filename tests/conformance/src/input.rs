//! Reads files that may have no end, such as pipes and devices.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

/// The text of a file. One with more than `mebibytes` is [`io::ErrorKind::FileTooLarge`].
pub(crate) fn read(path: &Path, mebibytes: u64) -> io::Result<String> {
    let mut file: io::Take<File> = File::open(path)?.take((mebibytes << 20) + 1);
    let mut bytes: Vec<u8> = Vec::new();
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        let text: String = format!("it is larger than the limit of {mebibytes} MiB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
    }
    String::from_utf8(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}
