//! Secrets that expire, with RabbitMQ's OAuth 2 plugin and a local signing key.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use amqp_client::client::{ClientEvent, ClientOptions};
use amqp_client::codec::MethodId;
use amqp_client::{ConnectOptions, Connection, Consume, Error, Message};
use amqp_tests::Version;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;
use crate::fixtures::scripted_server::scripted;

on_each_version!(tokens_expire_under_load);

const LIFETIME: Duration = Duration::from_secs(4);
const KEY: &str = "a key that only this test knows.";

async fn node(version: Version) -> amqp_tests::Broker {
    let node = amqp_tests::Broker::builder(version)
        .plugin("rabbitmq_auth_backend_oauth2")
        .config("auth_backends.1 = internal\nauth_backends.2 = rabbit_auth_backend_oauth2")
        .config("auth_oauth2.resource_server_id = rabbitmq")
        .start()
        .await;
    // A channel checks the rights again at each tick.
    node.eval(&format!(
        "application:set_env(rabbit, channel_tick_interval, 300), \
         Key = #{{<<\"kty\">> => <<\"oct\">>, <<\"k\">> => base64url:encode(<<\"{KEY}\">>)}}, \
         application:set_env(rabbitmq_auth_backend_oauth2, key_config, \
             [{{default_key, <<\"k\">>}}, {{signing_keys, #{{<<\"k\">> => {{map, Key}}}}}}])"
    ))
    .await;
    node
}

/// A token that is valid for at least `LIFETIME`.
async fn token(node: &amqp_tests::Broker) -> String {
    let seconds = LIFETIME.as_secs() + 1;
    let signed = node.eval(&format!(
        "Claims = #{{<<\"sub\">> => <<\"service\">>, <<\"aud\">> => [<<\"rabbitmq\">>], \
             <<\"exp\">> => os:system_time(second) + {seconds}, \
             <<\"scope\">> => [<<\"rabbitmq.\", Right/binary, \":*/*\">> || Right <- [<<\"configure\">>, <<\"read\">>, <<\"write\">>]]}}, \
         Signed = jose_jwt:sign(jose_jwk:from_oct(<<\"{KEY}\">>), #{{<<\"alg\">> => <<\"HS256\">>, <<\"kid\">> => <<\"k\">>}}, Claims), \
         binary_to_list(element(2, jose_jws:compact(Signed)))"
    ))
    .await;
    signed.trim_matches('"').to_owned()
}

/// Publishes and consumes until the client has fetched so many tokens. Every publish succeeds, and arrives.
async fn load(client: &Client, queue: &'static str, fetched: &AtomicUsize, tokens: usize) {
    client.declare(durable(queue)).await.unwrap();
    let mut subscription = client.consume(Consume::new(queue)).await.unwrap();
    let publish = async |task: usize| {
        let mut sent = Vec::new();
        while fetched.load(Ordering::SeqCst) < tokens {
            sent.push(format!("{task} {}", sent.len()));
            let message = Message::new(sent[sent.len() - 1].clone());
            client
                .publisher()
                .publish("", queue, message)
                .await
                .unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        sent
    };
    let seen = std::sync::Mutex::new(std::collections::HashSet::new());
    let consume = async {
        loop {
            let delivery = next(&mut subscription).await;
            seen.lock().unwrap().insert(delivery.body().to_vec());
            delivery.ack();
        }
    };
    let check = async {
        let sent = soon("the tokens", join_all((0..10).map(publish)))
            .await
            .concat();
        assert!(sent.len() > 100);
        until("all messages", || seen.lock().unwrap().len() == sent.len()).await;
    };
    tokio::select! {
        () = check => {}
        () = consume => {}
    }
}

async fn tokens_expire_under_load(version: Version) {
    let node = node(version).await;
    let counted = || {
        let (node, fetched) = (node.clone(), Arc::<AtomicUsize>::default());
        let counter = fetched.clone();
        let fetch = move || {
            let (node, counter) = (node.clone(), counter.clone());
            async move {
                counter.fetch_add(1, Ordering::SeqCst);
                token(&node).await
            }
        };
        (fetch, fetched)
    };
    let with_a_token_for_each_connection = async || {
        let (fetch, fetched) = counted();
        let options = options(node.address()).open_with(move |options| {
            let token = fetch();
            async move { Connection::open(options.credentials("", token.await)).await }
        });
        (connect(options).await, fetched)
    };
    let reconnecting = async {
        let (client, fetched) = with_a_token_for_each_connection().await;
        load(&client, "reconnected", &fetched, 4).await;
    };
    // The name pushes the reason out of each refusal.
    let long_named = async {
        let (client, fetched) = with_a_token_for_each_connection().await;
        let name = "x".repeat(240);
        let exchange = amqp_client::ExchangeDeclare::new(&*name, "fanout");
        client
            .declare(amqp_client::Topology::new().exchange(exchange))
            .await
            .unwrap();
        while fetched.load(Ordering::SeqCst) < 3 {
            let publisher = client.publisher().not_mandatory();
            publisher
                .publish(&*name, "", Message::new(""))
                .await
                .unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let renewing = async {
        let (fetch, fetched) = counted();
        let address = node.address();
        let login = ConnectOptions::new().address(address.ip().to_string(), address.port());
        let options = ClientOptions::new(login.credentials("", "")).secret_provider(move || {
            let token = fetch();
            async move { Ok::<_, Error>((token.await, LIFETIME)) }
        });
        let client = connect(options.separate_connections()).await;
        load(&client, "renewed", &fetched, 16).await;
        let metrics = client.metrics();
        assert_eq!((metrics.reconnects, metrics.retries), (0, 0));
    };
    tokio::join!(reconnecting, soon("the long name", long_named), renewing);
}

#[tokio::test]
async fn a_provider_that_fails_or_panics_is_asked_again() {
    let (_broker, proxy, _) = proxied(Duration::ZERO).await;
    let calls = AtomicUsize::new(0);
    let options = options(proxy.address()).secret_provider(move || {
        let call = calls.fetch_add(1, Ordering::SeqCst);
        assert_ne!(call, 3, "the provider panics");
        let secret = ("guest", Duration::ZERO);
        std::future::ready(if call.is_multiple_of(2) {
            Err("no token")
        } else {
            Ok(secret)
        })
    });
    let mut events = options.events();
    let client = connect(options).await;
    until("a renewal", || {
        proxy.count(MethodId::CONNECTION_UPDATE_SECRET_OK) > 0
    })
    .await;
    let events = std::iter::from_fn(|| events.try_recv().ok());
    let failures = events.filter(|it| matches!(it, ClientEvent::NotRenewed { .. }));
    assert!(failures.count() >= 3);
    assert_eq!(client.metrics().reconnects, 0);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_that_fails_is_tried_again_before_the_secret_expires() {
    const LIFETIME: Duration = Duration::from_secs(60);
    let (options, mut servers) = scripted();
    let asked = Arc::new(Mutex::new(Vec::new()));
    let times = asked.clone();
    let options = options.secret_provider(move || {
        let mut times = times.lock().unwrap();
        times.push(Instant::now());
        let secret = (times.len() == 1).then_some(("token", LIFETIME));
        std::future::ready(secret.ok_or("no token"))
    });
    let _connected = tokio::join!(connect(options), servers.accept());
    sleep(2 * LIFETIME).await;
    let asked = asked.lock().unwrap();
    let expires = asked[0] + LIFETIME;
    assert!(asked.last() > Some(&expires));
    // Each delay is at most half of the time that is left, or a quarter of a second. Timers round up.
    for pair in asked.windows(2).filter(|pair| pair[0] < expires) {
        let longest = ((expires - pair[0]) / 2).max(Duration::from_millis(250));
        assert!(
            pair[1] - pair[0] <= longest + Duration::from_millis(2),
            "{pair:?}"
        );
    }
}
