//! Reads commands from standard input, and answers each with one line.

use std::fmt::Write as _;
use std::io::{self, BufRead as _, Read as _, Write as _};

use amqp_broker::Broker;
use amqp_codec::Value;
use serde_json::{Value as Json, json};
use tokio::runtime::Handle;

use super::commands::Commands;
use super::message::to_json;
use crate::json::Object;

/// The longest line in bytes. The largest message, 16 MiB, fits as base64.
const LINE_MAX: usize = 24 << 20;

/// Blocks the thread until the input ends.
pub(super) fn serve(broker: &Broker) -> io::Result<()> {
    let mut input = io::stdin().lock();
    let mut commands = Commands::new(broker);
    loop {
        let mut line = Vec::new();
        if (&mut input)
            .take(LINE_MAX as u64 + 1)
            .read_until(b'\n', &mut line)?
            == 0
        {
            return Ok(());
        }
        let answer = if line.len() > LINE_MAX && !line.ends_with(b"\n") {
            input.skip_until(b'\n')?;
            json!({"error": "the line has more than 24 MiB"})
        } else {
            match parse(&line) {
                Ok(Some(request)) => answer(&mut commands, request),
                Ok(None) => continue,
                Err(error) => json!({"error": error}),
            }
        };
        writeln!(io::stdout(), "{}", ascii(&answer))?;
    }
}

/// `None` for an empty line.
fn parse(line: &[u8]) -> Result<Option<Object>, String> {
    let text = str::from_utf8(line)
        .ok()
        .filter(|text| !text.contains('\0'));
    let text = text.ok_or("the line is not UTF-8 text")?;
    // .NET begins a stream with a byte order mark.
    match text.trim_start_matches('\u{feff}').trim_ascii() {
        "" => Ok(None),
        text if text.starts_with('{') => {
            let request = Object::parse(text)
                .map_err(|error| format!("the line is not a JSON object: {error}"));
            request.map(Some)
        }
        _ => Err("the line is not a JSON object".to_owned()),
    }
}

fn answer(commands: &mut Commands<'_>, mut request: Object) -> Json {
    let id: Option<Value<'_>> = request.get("id").unwrap_or_default();
    let mut answer = match Handle::current().block_on(commands.run(request)) {
        Ok(value) => Json::from_iter([("ok", value)]),
        Err(error) => json!({"error": error}),
    };
    if let Some(id) = id {
        answer["id"] = to_json(&id);
    }
    answer
}

/// JSON that reads the same in every locale, and that no terminal obeys.
fn ascii(json: &Json) -> String {
    let mut text = String::new();
    for character in json.to_string().chars() {
        match character {
            ' '..='~' => text.push(character),
            _ => {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    // A string takes all that is written to it.
                    let _ = write!(text, "\\u{unit:04x}");
                }
            }
        }
    }
    text
}
