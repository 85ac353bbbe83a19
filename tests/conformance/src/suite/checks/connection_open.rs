//! Opening a virtual host.

use amqp_codec::{ReplyCode, ShortStr, connection, short};

use super::steps::{ANY_HARD, expect_error_before_open, tune_ok_sent};
use crate::judge::check::Source::Spec;
use crate::judge::harm::Harm;
use crate::{Check, Context, Failure, check};

pub(super) fn checks() -> Vec<Check> {
    vec![
        check("connection.open/reserved-fields-ignored")
            .silent(
                Spec("connection.open.reserved-1"),
                "reserved fields are zero or empty; what becomes of others is not said",
            )
            .sends("connection.open with reserved-1 and reserved-2 set")
            .expects("connection.open-ok, or an error; which one is observed")
            .run(async |cx| {
                let mut client = tune_ok_sent(cx).await?;
                let open = connection::Open {
                    virtual_host: cx.login().vhost,
                    reserved_1: short!("capabilities"),
                    reserved_2: true,
                    ..Default::default()
                };
                client.send(0, open).await?;
                cx.observe_answer(&client.next_on(0).await)
            }),
        check("connection.open/name-of-255-octets-refused")
            .must(
                Spec("connection.open.virtual-host"),
                "names have up to 127 octets; a longer one is refused with an error",
            )
            .sends("connection.open with a name of 255 octets that no virtual host has")
            .expects("connection.close 530 or 402, or 501 or 502 for what is no name; or the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| refused(cx, ShortStr::try_from("v".repeat(255))?, NO_NAME).await),
        check("connection.open/name-not-utf-8-refused")
            .must(
                Spec("connection.open.virtual-host"),
                "a virtual host that does not exist is refused with an error, be its name no text",
            )
            .sends("connection.open with the name ff fe")
            .expects("connection.close 530 or 402, or 501 or 502 for what is no text; or the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| refused(cx, ShortStr::try_from(vec![0xFF, 0xFE])?, NO_NAME).await),
        check("connection.open/name-with-odd-characters-refused")
            .must(
                Spec("connection.open.virtual-host"),
                "a virtual host that does not exist is refused with an error, whatever is in its name",
            )
            .sends("connection.open with a name of path, format and quote characters")
            .expects("connection.close 530 or 402, or the end of the stream")
            .harm(Harm::Invalid)
            .run(async |cx| {
                refused(cx, short!("../~p %2f 'none' \"none\" $none #none"), MISSING).await
            }),
        check("connection.open/empty-name-refused")
            .silent(
                Spec("connection.open.virtual-host"),
                "a name is not empty; what becomes of one that is is not said",
            )
            .sends("connection.open with an empty name")
            .expects("an error, or connection.open-ok; which one is observed")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = tune_ok_sent(cx).await?;
                client.send(0, connection::Open::default()).await?;
                cx.observe_answer(&client.next_on(0).await)
            }),
        check("connection.open/twice")
            .must(
                Spec("constant command-invalid"),
                "a connection that is open is not opened again: an error of the connection",
            )
            .sends("connection.open on an open connection")
            .expects("connection.close with a code other than 541")
            .harm(Harm::Invalid)
            .run(async |cx| {
                let mut client = cx.open().await?;
                let open = connection::Open {
                    virtual_host: cx.login().vhost,
                    ..Default::default()
                };
                client.send(0, open).await?;
                client.expect_connection_error(ANY_HARD).await.map(drop)
            }),
    ]
}

/// What is said of a virtual host that does not exist.
const MISSING: &[ReplyCode] = &[ReplyCode::NOT_ALLOWED, ReplyCode::INVALID_PATH];
/// What is said of a name that is none.
const NO_NAME: &[ReplyCode] = &[
    ReplyCode::NOT_ALLOWED,
    ReplyCode::INVALID_PATH,
    ReplyCode::FRAME_ERROR,
    ReplyCode::SYNTAX_ERROR,
];

async fn refused(
    cx: &Context,
    virtual_host: ShortStr<'static>,
    codes: &[ReplyCode],
) -> Result<(), Failure> {
    let mut client = tune_ok_sent(cx).await?;
    let open = connection::Open {
        virtual_host,
        ..Default::default()
    };
    client.send(0, open).await?;
    expect_error_before_open(&mut client, codes).await
}
