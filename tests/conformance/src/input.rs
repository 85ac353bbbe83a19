//! Reads text files in UTF-8 or UTF-16. They may have no end, as pipes and devices do.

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
    let mut text: String = match bytes[..] {
        // PowerShell's `>` writes UTF-16. Without a mark, TOML and JSON begin with ASCII.
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(&bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(&bytes, u16::from_be_bytes)?,
        _ => utf8(bytes)?,
    };
    if text.starts_with('\u{feff}') {
        text.remove(0);
    }
    Ok(text)
}

fn utf8(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(bytes).map_err(|error| {
        let valid: &[u8] = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line: usize = valid.split(|&byte| byte == b'\n').count();
        invalid(&format!(
            "line {line} is not valid UTF-8: save the file as UTF-8"
        ))
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let (pairs, rest): (&[[u8; 2]], &[u8]) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    text.ok()
        // UTF-32 begins like UTF-16, and then has zeros.
        .filter(|text| rest.is_empty() && !text.contains('\0'))
        .ok_or_else(|| invalid("the file is not valid UTF-16: save it as UTF-8"))
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
