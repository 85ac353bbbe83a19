//! Runs our adapter, and stands in all that passes between it and the suite: calls, reports and frames.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, OnceLock};
use std::thread::spawn;

use amqp_client::codec::{Limits, OwnedFrame};
use bytes::BytesMut;
use serde_json::Value as Json;

/// Something on its way.
#[derive(Clone, Debug)]
pub(crate) enum Item {
    Call(Json),
    /// A result or an event. A result has its call in the field `of`.
    Report(Json),
    Frame(To, OwnedFrame),
    /// Bytes that are no frame, like the protocol header.
    Bytes(To, Vec<u8>),
    /// A read has ended in the middle of a frame. Nothing is sent for it.
    Pause(To),
    /// The end of the stream.
    End(To),
    /// The end of the stream by an error. It is sent as an ordinary end.
    Reset(To),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum To {
    Client,
    Server,
}

/// Gets each item, and returns what goes on in its place.
pub(crate) struct Change(pub(crate) Box<dyn FnMut(Item) -> Vec<Item>>);

/// Is an adapter, until standard input or our adapter ends.
pub(crate) fn run(mut change: Change) -> ! {
    let mut adapter = Command::new(env!("CARGO_BIN_EXE_amqp-adapter"));
    let mut adapter = adapter
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (sender, items) = mpsc::channel();
    read_lines(std::io::stdin(), Item::Call, sender.clone());
    read_lines(adapter.stdout.take().unwrap(), Item::Report, sender.clone());

    let sockets = Arc::new(OnceLock::<[TcpStream; 2]>::new());
    let socket = |to: To| &sockets.wait()[to as usize];
    let mut calls = HashMap::<Json, Json>::new();
    // What one read brings stays together.
    for mut item in items.iter().map_while(|items| items).flatten() {
        match &mut item {
            Item::Call(call) => drop(calls.insert(call["id"].clone(), call.clone())),
            Item::Report(report) => report["of"] = calls.remove(&report["id"]).into(),
            _ => {}
        }
        for item in change.0(item) {
            // If a write fails, the reader of that stream sees its end.
            let _ = match item {
                Item::Call(mut call) => {
                    if call["call"] == "connect" {
                        divert(&mut call, sockets.clone(), sender.clone());
                    }
                    write_line(adapter.stdin.as_ref().unwrap(), &call)
                }
                Item::Report(mut report) => {
                    report.as_object_mut().unwrap().remove("of");
                    write_line(std::io::stdout(), &report)
                }
                Item::Frame(to, frame) => {
                    let mut bytes = Vec::new();
                    frame.as_raw().encode(&mut bytes).unwrap();
                    socket(to).write_all(&bytes)
                }
                Item::Bytes(to, bytes) => socket(to).write_all(&bytes),
                Item::Pause(_) => Ok(()),
                Item::End(to) | Item::Reset(to) => socket(to).shutdown(Shutdown::Write),
            };
        }
    }
    adapter.wait().unwrap();
    std::process::exit(0)
}

/// Makes the client connect to the shim.
fn divert(
    call: &mut Json,
    sockets: Arc<OnceLock<[TcpStream; 2]>>,
    items: Sender<Option<Vec<Item>>>,
) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = format!("{}:{}", call["host"].as_str().unwrap(), call["port"]);
    let shim = listener.local_addr().unwrap().to_string();
    call["url"] = call["url"].as_str().unwrap().replace(&server, &shim).into();
    spawn(move || {
        let pair = [
            listener.accept().unwrap().0,
            TcpStream::connect(server).unwrap(),
        ];
        for (socket, to) in pair.iter().zip([To::Server, To::Client]) {
            socket.set_nodelay(true).unwrap();
            let (socket, items) = (socket.try_clone().unwrap(), items.clone());
            spawn(move || read_frames(socket, to, &items));
        }
        sockets.set(pair).unwrap();
    });
}

fn read_frames(mut socket: TcpStream, to: To, sender: &Sender<Option<Vec<Item>>>) {
    let (mut input, mut buffer) = (BytesMut::new(), vec![0; 1 << 16]);
    let end = loop {
        match socket.read(&mut buffer) {
            Ok(0) => break Item::End(to),
            Ok(read) => input.extend_from_slice(&buffer[..read]),
            Err(_) => break Item::Reset(to),
        }
        let mut items = Vec::new();
        while !input.is_empty() && !matches!(items.last(), Some(Item::Pause(_))) {
            items.push(
                match OwnedFrame::split_from(&mut input, &Limits::UNLIMITED) {
                    Ok(Some(frame)) => Item::Frame(to, frame),
                    Ok(None) => Item::Pause(to),
                    Err(_) => Item::Bytes(to, input.split().to_vec()),
                },
            );
        }
        let _ = sender.send(Some(items));
    };
    let _ = sender.send(Some(vec![end]));
}

/// Sends `None` at the end of the input.
fn read_lines(
    input: impl Read + Send + 'static,
    item: fn(Json) -> Item,
    items: Sender<Option<Vec<Item>>>,
) {
    spawn(move || {
        for line in BufReader::new(input).lines().map_while(Result::ok) {
            let _ = items.send(Some(vec![item(serde_json::from_str(&line).unwrap())]));
        }
        items.send(None)
    });
}

fn write_line(mut output: impl Write, line: &Json) -> std::io::Result<()> {
    output.write_all(format!("{line}\n").as_bytes())
}
