//! The command line of each program.

use clap::Parser;
use clap::error::ErrorKind;

/// Like [`Parser::parse`], but its errors do not quote a URI, which may have a password.
#[must_use]
pub fn parse<T: Parser>() -> T {
    T::try_parse().unwrap_or_else(|error| {
        let is_uri = |text: &str| text.contains("://") || text.contains('@');
        let mut arguments = std::env::args_os().skip(1);
        if arguments.any(|argument| is_uri(&argument.to_string_lossy())) {
            let text = "no argument is a URI: an address is a host and a port";
            T::command().error(ErrorKind::InvalidValue, text).exit();
        }
        error.exit()
    })
}
