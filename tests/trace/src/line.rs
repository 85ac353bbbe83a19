//! The lines that both programs print.

use std::time::Duration;

use anstyle::AnsiColor;
use serde_json::{Value, json};

use crate::Described;

/// How frames are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// A line for people, with colours on a terminal.
    Text,
    /// A JSON object on a line.
    Json,
}

/// Something that one end of a connection did.
#[derive(Debug, Clone, Copy)]
pub struct Line<'a> {
    /// The time since 1970.
    pub time: Duration,
    /// The number of the connection.
    pub connection: u64,
    /// `client` or `broker`.
    pub sender: &'a str,
    /// The channel.
    pub channel: u16,
    /// What it did.
    pub frame: &'a Described,
}

impl Line<'_> {
    /// The line without its end. Text has colours.
    pub fn format(self, format: Format) -> String {
        let Self {
            time,
            connection,
            sender,
            channel,
            frame,
        } = self;
        match format {
            Format::Json => json_line(&json!({
                "time": time.as_secs_f64(), "connection": connection, "from": sender, "channel": channel,
                "frame": frame.name(), "fields": frame.json(),
            })),
            Format::Text => {
                let colour = match sender {
                    "client" => AnsiColor::Green,
                    _ => AnsiColor::Cyan,
                };
                let (time, colour) = (clock(time), colour.on_default());
                format!("{time} {connection} {colour}{sender}{colour:#} channel {channel}  {frame}")
            }
        }
    }
}

/// JSON on one line, without what JSON allows in a string and a terminal would obey: DEL, C1 controls, the separators of
/// lines and paragraphs, and the controls of the direction of writing.
pub fn json_line(value: &Value) -> String {
    let json = value.to_string();
    let mut out = String::with_capacity(json.len());
    for char in json.chars() {
        match char {
            '\u{7f}'..='\u{9f}'
            | '\u{61c}'
            | '\u{200e}'
            | '\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}' => {
                out.push_str(&format!("\\u{:04x}", u32::from(char)));
            }
            _ => out.push(char),
        }
    }
    out
}

/// The time of day in UTC.
fn clock(now: Duration) -> String {
    let (seconds, millis) = (now.as_secs(), now.subsec_millis());
    format!(
        "{:02}:{:02}:{:02}.{millis:03}",
        seconds / 3600 % 24,
        seconds / 60 % 60,
        seconds % 60
    )
}
