//! The client's answers until the connection is open.

use super::{Client, Phase};
use crate::conversation::referee::Referee;
use crate::conversation::wire::{FRAME_MAX, NO_QUEUES, Wire};
use crate::frame::FRAME_MIN_SIZE;
use crate::{Method, connection, short, table};

impl Client {
    pub(super) fn handshake(
        &mut self,
        connection: usize,
        method: &Method<'_>,
        wire: &mut Wire,
        referee: &mut Referee,
    ) {
        match method {
            Method::ConnectionStart(start) => {
                self.server = start.server_properties.clone().into_owned();
                self.has_queues &= !self.may_use(NO_QUEUES);
                let capabilities = table! {
                    "authentication_failure_close" => true,
                    "basic.nack" => true,
                    "consumer_cancel_notify" => true,
                };
                let start_ok = connection::StartOk {
                    client_properties: table! { "capabilities" => capabilities },
                    mechanism: short!("PLAIN"),
                    response: self.login.clone(),
                    locale: short!("en_US"),
                };
                wire.method(0, start_ok);
            }
            Method::ConnectionTune(tune) => {
                // RabbitMQ 4.3 refuses less than 8,192 bytes.
                let (frames, channels) = (
                    self.choices.of([8192, 10_000, FRAME_MAX]),
                    self.choices.of([2047, 4]),
                );
                wire.frame_max = match tune.frame_max {
                    0 => frames,
                    proposed => proposed.clamp(FRAME_MIN_SIZE, frames),
                };
                let channel_max: u16 = match tune.channel_max {
                    0 => channels,
                    proposed => proposed.min(channels),
                };
                self.connections.insert(connection, channel_max);
                let tune_ok = connection::TuneOk {
                    channel_max,
                    frame_max: wire.frame_max,
                    heartbeat: 0,
                };
                wire.method(0, tune_ok);
                let virtual_host = self.virtual_host.clone();
                wire.method(
                    0,
                    connection::Open {
                        virtual_host,
                        ..Default::default()
                    },
                );
            }
            Method::ConnectionOpenOk(_) => {
                self.phase = Phase::Working;
                if connection != self.main {
                    self.open_channel(connection);
                }
            }
            other => referee.fail(format_args!(
                "the broker sent {} in the handshake",
                other.id()
            )),
        }
    }
}
