//! Just as long as it may be, and one octet more.

use amqp_codec::basic::Properties;
use amqp_codec::{Method, MethodFields, ReplyCode, ShortStr, frame, queue};

use super::steps::ANY_REFUSAL;
use crate::judge::check::Source::Text;
use crate::judge::harm::Harm;
use crate::wire::{shorthand, verify};
use crate::{Check, Connection, Context, Failure, check, ensure, ensure_eq};

const STRINGS: &str = "4.2.5.3 Strings";
const BODY: &str = "4.2.6.2 The Content Body";

pub(super) fn checks() -> Vec<Check> {
    vec![
        check("limits/body-of-one-full-frame")
            .must(
                Text(BODY),
                "a frame may be as large as was agreed upon, its eight octets of framing included",
            )
            .sends("a body of frame-max less 8 octets; basic.get")
            .expects("the same body, in frames within the frame-max")
            .harm(Harm::Messages)
            .run(async |cx| body_comes_back(cx, |full| full).await),
        check("limits/body-of-one-octet-less-than-a-frame")
            .must(
                Text(BODY),
                "a body comes back as it was, however it fills its frames",
            )
            .sends("a body of frame-max less 9 octets; basic.get")
            .expects("the same body, in frames within the frame-max")
            .harm(Harm::Messages)
            .run(async |cx| body_comes_back(cx, |full| full - 1).await),
        check("limits/body-of-one-octet-more-than-a-frame")
            .must(
                Text(BODY),
                "a body comes back as it was, however it fills its frames",
            )
            .sends("a body of frame-max less 7 octets, in two frames; basic.get")
            .expects("the same body, in frames within the frame-max")
            .harm(Harm::Messages)
            .run(async |cx| body_comes_back(cx, |full| full + 1).await),
        check("limits/body-of-many-full-frames")
            .must(
                Text(BODY),
                "a body comes back as it was, however it fills its frames",
            )
            .sends("a body of 20 times frame-max less 8 octets; basic.get")
            .expects("the same body, in frames within the frame-max")
            .harm(Harm::Messages)
            .large()
            .run(async |cx| body_comes_back(cx, |full| 20 * full).await),
        check("limits/body-of-4-mib")
            .must(
                Text(BODY),
                "a body comes back as it was, however it fills its frames",
            )
            .sends("a body of 4 MiB; basic.get")
            .expects("the same body, in frames within the frame-max")
            .harm(Harm::Messages)
            .large()
            .run(async |cx| body_comes_back(cx, |_| 4 << 20).await),
        check("limits/header-of-one-full-frame")
            .must(
                Text("4.2.3 General Frame Format"),
                "a content header may be as large as a frame may be",
            )
            .sends("headers that make a frame of frame-max octets; basic.get")
            .expects("the same headers")
            .run(async |cx| {
                let queue = cx.name("headers");
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                // 8 of framing, 14 of the header, 4 of the table; 3 for the key and its tag, 4 for the string's length.
                let octets = client.frame_max() as usize - 8 - 14 - 4 - 7;
                let headers = amqp_codec::table! { "k" => "x".repeat(octets) };
                let properties = Properties { headers: Some(headers.into()), ..Properties::EMPTY };
                properties_come_back(&mut client, queue, &properties).await
            }),
        check("limits/method-of-one-full-frame")
            .must(
                Text("4.2.3 General Frame Format"),
                "a method may be as large as a frame may be",
            )
            .sends("queue.bind to a direct exchange with arguments that make a frame of frame-max octets")
            .expects("queue.bind-ok, or channel.close by a server that does not take them")
            .run(async |cx| {
                let (exchange, queue) = (cx.exchange("direct"), cx.name("bound"));
                let mut client = cx.open_channel().await?;
                client.declare_exchange(1, &exchange, "direct").await?;
                client.declare_queue(1, &queue).await?;
                let mut bind = queue::Bind {
                    queue,
                    exchange,
                    arguments: amqp_codec::table! { "k" => "" },
                    ..Default::default()
                };
                let octets = client.frame_max() as usize - frame::method_frame_len(&bind);
                bind.arguments = amqp_codec::table! { "k" => "x".repeat(octets) };
                ensure_eq("octets", &(bind.fields_len() + 12), &(client.frame_max() as usize))?;
                client.send(1, bind).await?;
                let event = client.next_on(1).await;
                match event.method() {
                    Some(Method::QueueBindOk(_) | Method::ChannelClose(_)) => Ok(()),
                    _ => Err(Failure::unexpected("queue.bind-ok or channel.close", &event)),
                }
            }),
        check("limits/consumer-tag-of-255-octets")
            .must(
                Text(STRINGS),
                "a short string has up to 255 octets",
            )
            .sends("basic.consume with a tag of 255 octets, and a publish")
            .expects("consume-ok and a delivery with that tag")
            .run(async |cx| {
                let queue = cx.name("consumed");
                let tag = "t".repeat(255);
                let mut client = cx.open_channel().await?;
                client.declare_queue(1, &queue).await?;
                client.consume(1, &queue, &tag, true).await?;
                client.publish(1, "", &queue, "body").await?;
                let delivery = client.expect_delivery(1).await?;
                let same = delivery.method.consumer_tag.as_bytes() == tag.as_bytes();
                ensure_eq("tag is the same", &same, &true)
            }),
        check("limits/reply-text-about-255-octets")
            .must(
                Text(STRINGS),
                "the text of an error has up to 255 octets, however long the name is that it is about",
            )
            .sends("a passive declare of a missing queue with a name of 255 octets")
            .expects("channel.close or connection.close that refuses it")
            .harm(Harm::Invalid)
            .run(async |cx| told(&mut cx.open_channel().await?, &"q".repeat(255)).await),
        check("limits/reply-text-about-255-octets-of-utf-8")
            .must(
                Text(STRINGS),
                "a short string is UTF-8: a text that is too long is not cut amid a character",
            )
            .sends("a passive declare of a missing queue with a name of 255 octets, two for each character")
            .expects("channel.close or connection.close that refuses it, with a text that is UTF-8")
            .harm(Harm::Invalid)
            .run(async |cx| {
                // Wherever the text is cut, in one of the two it is amid a character.
                for name in ["\u{e4}".repeat(127), format!("q{}", "\u{e4}".repeat(127))] {
                    told(&mut cx.open_channel().await?, &name).await?;
                }
                Ok(())
            }),
        check("limits/queue-name-of-255-octets")
            .rabbitmq("Queues", "a queue's name has up to 255 octets")
            .sends("queue.declare with a name of 255 octets, a publish and a get")
            .expects("declare-ok with the name, and the message")
            .run(async |cx| {
                let name = cx.name("long").to_string_lossy().into_owned();
                let name = format!("{name}{}", "q".repeat(255 - name.len()));
                let mut client = cx.open_channel().await?;
                let ok = client.declare_queue(1, &name).await?;
                ensure_eq("name is the same", &(ok.queue.as_bytes() == name.as_bytes()), &true)?;
                client.publish(1, "", &name, "body").await?;
                client.expect_get(1, &name).await.map(drop)
            }),
    ]
}

/// A body whose length is made of what fits a frame must be got as it was published.
async fn body_comes_back(cx: &Context, len: impl Fn(usize) -> usize) -> Result<(), Failure> {
    let queue = cx.name("bodies");
    let mut client = cx.open_channel().await?;
    client.declare_queue(1, &queue).await?;
    let len = len(client.frame_max() as usize - frame::FRAME_OVERHEAD);
    let body: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
    client.publish(1, "", &queue, &body).await?;
    // A body frame above the frame-max would be malformed.
    let got = match client.expect_get(1, &queue).await {
        // A server may refuse content that is too large for it.
        Err(failure) if failure.found == "channel.close 311" => {
            return Err(failure.refusal_is_unimplemented());
        }
        got => got?,
    };
    client.ensure_unchanged("octets", &got.body.len(), &len)?;
    client.ensure_unchanged("body is the same", &(got.body == body), &true)
}

async fn properties_come_back(
    client: &mut Connection,
    queue: ShortStr<'static>,
    properties: &Properties<'_>,
) -> Result<(), Failure> {
    let publish = shorthand::publish(queue.clone());
    client.send_content(1, publish, properties, b"body").await?;
    let got = client.expect_get(1, &queue).await?;
    verify::kept(properties, &got.properties)
}

/// There is no such queue, and the broker must say so, in UTF-8. It may say that this is no name, too.
async fn told(client: &mut Connection, queue: &str) -> Result<(), Failure> {
    let declare = shorthand::passive(ShortStr::try_from(queue)?);
    client.send(1, declare).await?;
    let event = client.next_on(1).await;
    let (code, text) = match event.method() {
        Some(Method::ChannelClose(it)) => (it.reply_code, it.reply_text),
        Some(Method::ConnectionClose(it)) => (it.reply_code, it.reply_text),
        // Whether a broker that fails at it still says so is up to timing.
        _ if event.is_end() => (ReplyCode::INTERNAL_ERROR, ShortStr::EMPTY),
        _ => {
            return Err(Failure::unexpected(
                "channel.close or connection.close",
                &event,
            ));
        }
    };
    let refused = ANY_REFUSAL.contains(&code);
    ensure(refused, "a refusal", "the end of the connection")
        .map_err(|failure| failure.detail(&event))?;
    ensure(
        text.as_str().is_ok(),
        "a text in UTF-8",
        "a text that is no UTF-8",
    )
}
