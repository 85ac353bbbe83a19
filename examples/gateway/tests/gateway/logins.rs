//! Who may borrow a connection, and when the broker is asked.

use std::time::Duration;

use amqp_codec::{Method, ProtocolHeader, ReplyCode, ShortStr, Table, Value, connection, short};
use amqp_tests::{Broker, RawClient, Version};
use tokio::time::sleep;

use crate::{LONG_REUSE, Setup, eventually};

#[derive(Clone, Copy)]
struct Login<'a> {
    user: &'a str,
    password: &'a str,
    vhost: &'a str,
    heartbeat: u16,
    properties: [&'static str; 2],
}

impl<'a> Login<'a> {
    /// Adds a user with the name of the virtual host.
    async fn of_new_user(setup: &'a Setup) -> Self {
        let name = &setup.vhost;
        let add = format!(
            r#"ok = rabbit_auth_backend_internal:add_user(<<"{name}">>, <<"old">>, <<"test">>),
            ok = rabbit_auth_backend_internal:set_permissions(
                <<"{name}">>, <<"{name}">>, <<".*">>, <<".*">>, <<".*">>, <<"test">>)"#
        );
        setup.broker.eval(&add).await;
        Login {
            user: name,
            password: "old",
            vhost: name,
            heartbeat: 0,
            properties: ["a", "b"],
        }
    }

    fn start_ok(self) -> connection::StartOk<'static> {
        let capabilities = [("authentication_failure_close", Value::from(true))];
        let properties = self.properties.map(|key| (key, Value::from(true)));
        let mut client_properties = Table::try_from_iter(properties).unwrap();
        let capabilities = Table::try_from_iter(capabilities).unwrap();
        (client_properties.insert("capabilities", capabilities)).unwrap();
        let response = format!("\0{}\0{}", self.user, self.password);
        connection::StartOk {
            client_properties,
            mechanism: short!("PLAIN"),
            response: amqp_codec::LongStr::from(response.as_str()).into_owned(),
            locale: short!("en_US"),
        }
    }

    /// Logs in, or returns the code of the refusal.
    async fn open(self, setup: &Setup) -> Result<RawClient, ReplyCode> {
        let mut client = RawClient::connect(setup.gateway.address).await;
        client.send_protocol(ProtocolHeader::AMQP_0_9_1).await;
        client.expect::<connection::Start>(0).await;
        client.send(0, self.start_ok()).await;
        answer(&mut client).await?;

        let tune_ok = connection::TuneOk {
            channel_max: 10,
            frame_max: 8192,
            heartbeat: self.heartbeat,
        };
        client.send(0, tune_ok).await;
        let open = connection::Open {
            virtual_host: ShortStr::try_from(self.vhost).unwrap(),
            ..Default::default()
        };
        client.send(0, open).await;
        answer(&mut client).await?;
        Ok(client)
    }

    /// Logs in and closes.
    async fn visit(self, setup: &Setup) -> Result<(), ReplyCode> {
        self.open(setup).await?.close().await;
        Ok(())
    }
}

async fn answer(client: &mut RawClient) -> Result<(), ReplyCode> {
    loop {
        let event = client.next().await;
        assert!(!event.is_end(), "no answer");
        match event.method() {
            Some(Method::ConnectionClose(close)) => return Err(close.reply_code),
            Some(_) => return Ok(()),
            None => {}
        }
    }
}

#[tokio::test]
async fn only_the_same_handshake_gets_an_idle_connection() {
    let setup = Setup::start(LONG_REUSE).await;
    let first = Login::of_new_user(&setup).await;
    first.visit(&setup).await.unwrap();

    #[rustfmt::skip]
    let rows = [
        (Login { password: "odd", ..first }, Err(ReplyCode::ACCESS_REFUSED), 1),
        (Login { password: "ol", ..first }, Err(ReplyCode::ACCESS_REFUSED), 1),
        (Login { vhost: "/", ..first }, Err(ReplyCode::NOT_ALLOWED), 1),
        (Login { user: "guest", password: "guest", ..first }, Ok(()), 1),
        (Login { heartbeat: 600, ..first }, Ok(()), 1),
        (Login { properties: ["a", "c"], ..first }, Ok(()), 1),
        (Login { properties: ["b", "a"], ..first }, Ok(()), 0),
        (first, Ok(()), 0),
    ];
    for (row, (login, result, new_connections)) in rows.into_iter().enumerate() {
        let before = setup.connections();
        assert_eq!(login.visit(&setup).await, result, "row {row}");
        assert_eq!(setup.connections() - before, new_connections, "row {row}");
    }
}

#[tokio::test]
async fn a_changed_password_is_refused_ten_seconds_after_its_check() {
    let setup = Setup::start(&[]).await;
    let login = Login::of_new_user(&setup).await;
    login.visit(&setup).await.unwrap();
    let mut expiry = Box::pin(sleep(Duration::from_secs(10)));
    let user = login.user;
    let change = format!(
        r#"rabbit_auth_backend_internal:change_password(<<"{user}">>, <<"new">>, <<"test">>)"#
    );
    assert_eq!(setup.broker.eval(&change).await, "ok");

    // A loan in between must not renew the check.
    sleep(Duration::from_secs(5)).await;
    let _ = login.visit(&setup).await;
    expiry.as_mut().await;
    assert_eq!(login.visit(&setup).await, Err(ReplyCode::ACCESS_REFUSED));
}

#[tokio::test]
async fn an_idle_connection_gives_way_at_the_brokers_limit() {
    let setup = Setup::start(LONG_REUSE).await;
    let mut login = Login::of_new_user(&setup).await;
    let user = login.user;
    let limit = format!(
        r#"rabbit_auth_backend_internal:set_user_limits(
            <<"{user}">>, #{{<<"max-connections">> => 1}}, <<"test">>)"#
    );
    assert_eq!(setup.broker.eval(&limit).await, "ok");
    let is_full = format!(r#"rabbit_auth_backend_internal:is_over_connection_limit(<<"{user}">>)"#);
    let counted = async || eventually(async || setup.broker.eval(&is_full).await != "false").await;

    login.visit(&setup).await.unwrap();
    counted().await;
    login.heartbeat = 600;
    let _busy = login.open(&setup).await.unwrap();
    counted().await;
    assert_eq!(login.visit(&setup).await, Err(ReplyCode::NOT_ALLOWED));
}

#[tokio::test]
async fn an_idle_connection_sends_heartbeats() {
    let setup = Setup::start(LONG_REUSE).await;
    let mut login = Login::of_new_user(&setup).await;
    login.heartbeat = 600;
    login.visit(&setup).await.unwrap();

    let link = setup.proxy.link(0).await;
    let before = link.to_server().count();
    link.to_server().wait_for(before + 16).await;
    login.open(&setup).await.unwrap().open_channel(1).await;
    assert_eq!(setup.connections(), 1);
}

#[tokio::test]
async fn a_client_that_has_heard_of_another_broker_is_refused() {
    let setup = Setup::start(LONG_REUSE).await;
    let login = Login::of_new_user(&setup).await;
    login.visit(&setup).await.unwrap();
    let older = Broker::shared(Version::V4_0).await;
    setup.proxy.set_target(older.address());

    let guest = Login {
        user: "guest",
        password: "guest",
        vhost: "/",
        ..login
    };
    assert_eq!(guest.visit(&setup).await, Err(ReplyCode::CONNECTION_FORCED));
    assert_eq!(guest.visit(&setup).await, Ok(()));
}

#[tokio::test]
async fn a_client_is_told_if_there_is_no_broker() {
    let setup = Setup::start(&[]).await;
    setup.proxy.refuse(true).await;
    let mut client = RawClient::connect(setup.gateway.address).await;
    client.send_protocol(ProtocolHeader::AMQP_0_9_1).await;
    let close: connection::Close = client.expect(0).await;
    assert!(close.reply_text.to_string().contains("cannot reach"));
}

#[tokio::test]
async fn a_misplaced_url_is_not_shown() {
    const URL: &str = "amqp://app:xyzzy@127.0.0.1:1";
    for arguments in [
        &[URL][..],
        &["app:xyzzy@127.0.0.1:1"],
        &["127.0.0.1:1", URL],
        &["127.0.0.1:1", "--listen", URL],
        &["127.0.0.1:1", &format!("--idle-max={URL}")],
    ] {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_gateway"));
        let output = command.args(arguments).kill_on_drop(true).output();
        let output = tokio::time::timeout(crate::DEADLINE, output).await;
        let output = output.unwrap().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && !said.contains("xyzzy"),
            "{said}"
        );
    }
}
