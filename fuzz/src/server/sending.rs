//! The frames that the client sends.

use amqp_codec::basic::Properties;
use amqp_codec::{
    MethodFields, ShortStr, basic, channel, confirm, connection, content, frame, queue, short, tx,
};

use super::Session;
use super::steps::{How, Number, Send};

impl Session {
    pub(super) fn open(&mut self) {
        self.bytes(b"AMQP\x00\x00\x09\x01");
        self.run();
        let start_ok = connection::StartOk {
            mechanism: short!("PLAIN"),
            response: "\0me\0secret".into(),
            ..Default::default()
        };
        self.method(0, &start_ok);
        self.run();
        self.frame_max = 4096;
        let tune_ok = connection::TuneOk {
            channel_max: 0,
            frame_max: self.frame_max,
            heartbeat: 1,
        };
        self.method(0, &tune_ok);
        self.method(0, &connection::Open::default());
        for number in 1..=3 {
            self.method(number, &channel::Open::default());
        }
        self.method(2, &confirm::Select::default());
        self.method(3, &tx::Select {});
        self.run();
    }

    pub(super) fn send(&mut self, number: u16, send: Send<'_>) {
        let name = |Number(number)| ShortStr::cut(&number.to_string()).into_owned();
        match send {
            Send::Open => self.method(number, &channel::Open::default()),
            Send::Close => self.method(number, &channel::Close::default()),
            Send::CloseOk => self.method(number, &channel::CloseOk {}),
            Send::SelectConfirms => self.method(number, &confirm::Select::default()),
            Send::SelectTx => self.method(number, &tx::Select {}),
            Send::Commit => self.method(number, &tx::Commit {}),
            Send::Rollback => self.method(number, &tx::Rollback {}),
            Send::Publish { mandatory, size } => {
                let publish = basic::Publish {
                    mandatory,
                    ..Default::default()
                };
                let body = vec![0; size.into()];
                let bytes = crate::encoded(|bytes| {
                    content::encode(number, &publish, &Properties::EMPTY, &body, 4096, bytes)
                });
                self.bytes(&bytes);
            }
            Send::Declare { no_wait } => {
                let declare = queue::Declare {
                    no_wait,
                    ..Default::default()
                };
                self.method(number, &declare);
            }
            Send::Consume {
                tag,
                no_ack,
                no_wait,
            } => {
                let consume = basic::Consume {
                    queue: short!("q"),
                    consumer_tag: tag.map(name).unwrap_or_default(),
                    no_ack,
                    no_wait,
                    ..Default::default()
                };
                self.method(number, &consume);
            }
            Send::Cancel { tag } => {
                let cancel = basic::Cancel {
                    consumer_tag: name(tag),
                    ..Default::default()
                };
                self.method(number, &cancel);
            }
            Send::Get { no_ack } => {
                let get = basic::Get {
                    queue: short!("q"),
                    no_ack,
                    ..Default::default()
                };
                self.method(number, &get);
            }
            Send::Settle { tag, multiple, how } => {
                let delivery_tag = tag.into();
                let nack = |requeue| basic::Nack {
                    delivery_tag,
                    multiple,
                    requeue,
                    ..Default::default()
                };
                match how {
                    How::Ack => {
                        let ack = basic::Ack {
                            delivery_tag,
                            multiple,
                            ..Default::default()
                        };
                        self.method(number, &ack);
                    }
                    How::Requeue => self.method(number, &nack(true)),
                    How::Reject => self.method(number, &nack(false)),
                }
            }
            Send::Recover => {
                let recover = basic::Recover {
                    requeue: true,
                    ..Default::default()
                };
                self.method(number, &recover);
            }
            Send::Prefetch { count, global } => {
                let qos = basic::Qos {
                    prefetch_count: count.into(),
                    global,
                    ..Default::default()
                };
                self.method(number, &qos);
            }
            Send::CloseConnection => self.method(0, &connection::Close::default()),
            Send::Method(method) => {
                let frame = frame::Frame::Method {
                    channel: number,
                    method,
                };
                let bytes = crate::encoded(|bytes| frame.encode(bytes));
                self.bytes(&bytes);
            }
            Send::Raw(raw) => {
                let bytes = crate::encoded(|bytes| raw.encode(bytes));
                self.bytes(&bytes);
            }
            Send::Bytes(bytes) => self.bytes(bytes),
        }
    }

    fn method(&mut self, channel: u16, method: &impl MethodFields) {
        let bytes = crate::encoded(|bytes| frame::encode_method(channel, method, bytes));
        self.bytes(&bytes);
    }
}
