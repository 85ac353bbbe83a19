//! Reads text files in UTF-8, or in UTF-16 with a byte order mark. They may have no end, as pipes
//! and devices do.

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

    // Zeros are those of UTF-16 without a byte order mark, or of UTF-32.
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed || text.contains('\0') {
        let valid = text.split(['\0', char::REPLACEMENT_CHARACTER]).next();
        let line = valid.unwrap_or_default().split('\n').count();
        let encoding = encoding.name();
        let reason = format!("line {line} is not valid {encoding}: save the file as UTF-8");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(text.into_owned())
}
