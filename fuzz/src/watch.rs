//! Shows the bytes of both sides to the codec's observer.

use std::time::Duration;

use amqp_codec::observer::{Breach, Event, Observer, Rule, Side};
use amqp_codec::{Limits, OwnedFrame, ProtocolHeader};
use bytes::{Buf, BytesMut};

#[derive(Default)]
pub(crate) struct Watch {
    observer: Observer,
    /// The incomplete frame of each side.
    from_client: BytesMut,
    from_server: BytesMut,
    /// After the first fault, nobody is blamed. The observer still has to survive the frames.
    has_fault: bool,
}

impl Watch {
    /// Returns the breach in these bytes, if it is the first fault of the connection.
    pub(crate) fn see(&mut self, side: Side, bytes: &[u8]) -> Option<Breach> {
        let input: &mut BytesMut = match side {
            Side::Client => &mut self.from_client,
            Side::Server => &mut self.from_server,
        };
        input.extend_from_slice(bytes);
        if ProtocolHeader::parse(input).is_some() {
            input.advance(8);
        }
        let limits = Limits::default().frame_max(u32::MAX);
        let mut first: Option<Breach> = None;
        while let Some(split) = OwnedFrame::split_from(input, &limits).transpose() {
            let Ok(Ok(frame)) = split.as_ref().map(|owned| owned.decode(&limits)) else {
                self.has_fault = true;
                input.clear();
                self.observer.gap();
                break;
            };
            for event in self.observer.observe(side, &frame, Duration::ZERO) {
                // The steps choose what is returned, and when.
                if let Event::Broken(breach) = event
                    && breach.rule != Rule::UnexpectedReturn
                    && !self.has_fault
                {
                    (first, self.has_fault) = (Some(breach), true);
                }
            }
        }
        first
    }
}
