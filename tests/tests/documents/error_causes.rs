//! The README's promise that `{:#}` of an error includes its cause.
//!
//! The test finds the public error types in the sources of the published crates. Each type needs an
//! example here, unless its definition shows that it never has a source.

use std::any::type_name;
use std::collections::BTreeSet;
use std::error::Error as StdError;
use std::sync::Arc;
use std::{fs, io, iter};

use amqp_broker::Broker;
use amqp_client::client::{
    FailureReason, HandlerError, NotSentReason, PublishFailure, RequestFailure, TopologyError,
};
use amqp_client::config::{ConfigError, Tls, TlsConfigError};
use amqp_client::error::{
    AttemptError, CloseCause, CommitError, HandshakeError, IoError, RequestError, Step, UsageError,
    Violation,
};
use amqp_client::{
    BareOutcome, Client, ConnectOptions, Connection, Error, Message, Outcome, QueueDeclare,
    Topology, UnknownReason,
};
use amqp_codec::content::ReceiveError;
use amqp_codec::framed::FramedError;
use amqp_codec::link::{InputError, handshake};
use amqp_codec::server::StoredError;
use amqp_codec::{DecodeError, DecodeErrorKind, MethodId, TooLong};
use syn::visit::{self, Visit};

use crate::{files, root};

const CRATES: [(&str, &str); 3] = [
    ("amqp_client", "amqp-client/src"),
    ("amqp_codec", "amqp-codec/src"),
    ("amqp_broker", "tests/broker/src"),
];

const BROKER_SAYS: &str = "; the broker says: ";

#[tokio::test]
async fn every_public_error_shows_each_cause_once() {
    let broker = Broker::start().await.unwrap();
    let mut examples = Examples::default();
    malformed_input(&mut examples);
    failed_transport(&mut examples, &broker).await;
    long_routing_key(&mut examples, &broker).await;
    closed_channel(&mut examples, &broker).await;

    assert!(examples.faults.is_empty(), "{:#?}", examples.faults);
    let types = types_with_a_source();
    let unmatched: Vec<_> = types.symmetric_difference(&examples.types).collect();
    assert!(
        unmatched.is_empty(),
        "add or remove examples of {unmatched:?}"
    );
}

fn malformed_input(examples: &mut Examples) {
    let error = DecodeError {
        kind: DecodeErrorKind::UnknownFrameType(9),
        offset: 0,
    };
    let cause = "unknown frame type 9";
    examples.check(&StoredError::Properties(error), cause);
    examples.check(&ReceiveError::Decode(error), cause);
    examples.check(&InputError::Decode(error), cause);
    examples.check(&Violation::Decode(error), cause);
    examples.check(&CloseCause::Violation(error.into()), cause);

    let error = handshake::HandshakeError::VirtualHost(TooLong { len: 300 });
    examples.check(&error, "300 bytes");
    examples.check(&ConfigError::Tls(TlsConfigError::NoProvider), "TLS needs");
}

async fn failed_transport(examples: &mut Examples, broker: &Broker) {
    #[derive(Debug, thiserror::Error)]
    #[error("the tunnel failed")]
    struct Tunnel(#[source] io::Error);

    let cause = "no route";
    let nested = || io::Error::other(Tunnel(io::Error::other(cause)));
    examples.check(&IoError::from(nested()), cause);
    examples.check(&FramedError::from(nested()), cause);
    examples.check(&AttemptError::Resolve(nested()), cause);
    examples.check(&AttemptError::Connect(nested()), cause);

    // This broker does not speak TLS.
    let authority = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let tls = Tls::new().ca_pem(authority.cert.pem());
    let options = ConnectOptions::try_from(broker.url()).unwrap().tls(tls);
    let error = Connection::open(options).await.unwrap_err();
    let tls_error = error.tls().unwrap();
    let cause = tls_error.source().unwrap().to_string();
    examples.check(tls_error, &cause);
    examples.check(&error.attempts()[0].error, &cause);
    examples.check(&error, &cause);
}

async fn long_routing_key(examples: &mut Examples, broker: &Broker) {
    let connection = Connection::open(broker.url()).await.unwrap();
    let channel = connection.open_channel().await.unwrap();
    let publish = channel.publish("", "k".repeat(300), Message::new("tea"));
    let error = publish.await.unwrap_err();
    assert_eq!(error.to_string(), "the message was not sent");

    let cause = "the routing key has 300 bytes";
    examples.check(&error, cause);
    examples.check(&error.reason, cause);
    examples.check(&Error::from(error), cause);
}

async fn closed_channel(examples: &mut Examples, broker: &Broker) {
    let client = Client::connect(broker.url()).await.unwrap();
    broker.queue("orders").declare();
    let conflict = Topology::new().queue(QueueDeclare::new("orders").durable().max_length(1));
    let error = client.declare(conflict).await.unwrap_err();
    let cause = "inequivalent arg";
    examples.check(&error, cause);
    let TopologyError::Parts(mut parts) = error else {
        panic!("{error:#}");
    };
    let part = parts.remove(0);
    examples.check(&part, cause);
    let closed = Arc::new(part.error.closed().unwrap().clone());
    examples.check(&*closed, cause);

    // `HandlerError` does not implement `Error`.
    assert_eq!(
        format!("{part:#}"),
        format!("{:#}", HandlerError::from(part))
    );

    let usage = UsageError::ChannelClosed(closed.clone());
    let error = || Error::from(usage.clone());
    examples.check(&usage, cause);
    examples.check(&TopologyError::Connection(error()), cause);
    examples.check(&CommitError::Unknown(error().into()), cause);
    examples.check(&NotSentReason::NoChannel(error().into()), cause);
    let request = RequestError::ChannelClosed {
        method: MethodId::TX_COMMIT,
        closed: closed.clone(),
    };
    examples.check(&request, cause);
    examples.check(&Error::other(request), cause);
    let handshake = HandshakeError::Closed {
        step: Step::Open,
        closed: closed.clone(),
    };
    examples.check(&handshake, cause);
    examples.check(&AttemptError::Handshake(handshake), cause);

    let reason = UnknownReason::ChannelClosed(closed);
    let unroutable = client
        .publisher()
        .publish("", "nobody", Message::new("tea"))
        .await
        .unwrap_err();
    let failure = PublishFailure {
        reason: FailureReason::Unknown(reason.clone()),
        ..unroutable
    };
    examples.check(&failure, cause);
    examples.check(&failure.reason, cause);
    examples.check(&RequestFailure::NotPublished(failure.reason), cause);
    examples.check(&BareOutcome::Unknown(reason.clone()), cause);
    let outcome = Outcome::Unknown {
        publication: failure.publication,
        reason,
    };
    examples.check(&outcome, cause);
}

#[derive(Default)]
struct Examples {
    /// The types that were checked, as `crate::Name`.
    types: BTreeSet<String>,
    faults: Vec<String>,
}

impl Examples {
    /// `{:#}` must show the error, each source and `root_cause` once. `{}` must show no source.
    fn check<E: StdError + 'static>(&mut self, error: &E, root_cause: &str) {
        let path = type_name::<E>();
        let (krate, _) = path.split_once("::").unwrap();
        let (_, name) = path.rsplit_once("::").unwrap();
        self.types.insert(format!("{krate}::{name}"));

        let full = format!("{error:#}");
        let chain: Vec<_> = iter::successors(Some(error as &dyn StdError), |&error| error.source())
            .map(ToString::to_string)
            .collect();
        let parts = chain.iter().flat_map(|text| text.split(BROKER_SAYS));
        for part in parts.chain([root_cause]) {
            let count = full.matches(part).count();
            if count != 1 {
                self.faults
                    .push(format!("{path} shows `{part}` {count} times: {full}"));
            }
        }
        if chain[1..].iter().any(|source| chain[0].contains(source)) {
            self.faults
                .push(format!("{path} shows a source in {{}}: {error}"));
        }
    }
}

/// Returns the public types that have or forward a source, as `crate::Name`.
fn types_with_a_source() -> BTreeSet<String> {
    let mut types = BTreeSet::new();
    for (krate, directory) in CRATES {
        let mut definitions = Definitions::default();
        let sources: Vec<_> = files(&root().join(directory))
            .into_iter()
            .filter(|file| file.extension().is_some_and(|extension| extension == "rs"))
            .map(|file| fs::read_to_string(file).unwrap())
            .collect();
        for source in &sources {
            definitions
                .public
                .extend(source.lines().filter_map(public_type));
            // Parsing every file would take seconds.
            if source.contains("thiserror") || source.contains("fn source(") {
                definitions.visit_file(&syn::parse_file(source).unwrap());
            }
        }
        let names = definitions.public.intersection(&definitions.with_source);
        types.extend(names.map(|name| format!("{krate}::{name}")));
    }
    types
}

/// Returns the name of the public type that this line defines.
fn public_type(line: &str) -> Option<String> {
    let (keyword, rest) = line.trim_start().strip_prefix("pub ")?.split_once(' ')?;
    let name = rest.split([' ', '<', '(', ';']).next()?;
    matches!(keyword, "struct" | "enum").then(|| name.to_owned())
}

/// The names of a crate's types.
#[derive(Default)]
struct Definitions {
    public: BTreeSet<String>,
    with_source: BTreeSet<String>,
}

impl Visit<'_> for Definitions {
    fn visit_item(&mut self, item: &syn::Item) {
        let (visibility, name) = match item {
            syn::Item::Struct(item) => (&item.vis, &item.ident),
            syn::Item::Enum(item) => (&item.vis, &item.ident),
            _ => return visit::visit_item(self, item),
        };
        if let syn::Visibility::Public(_) = visibility {
            let mut derived = Derived::default();
            derived.visit_item(item);
            if derived.is_error && derived.has_source {
                self.with_source.insert(name.to_string());
            }
        }
    }

    fn visit_item_impl(&mut self, block: &syn::ItemImpl) {
        let is_source = |item: &syn::ImplItem| match item {
            syn::ImplItem::Fn(function) => function.sig.ident == "source",
            _ => false,
        };
        if block.trait_.is_some()
            && block.items.iter().any(is_source)
            && let syn::Type::Path(own) = &*block.self_ty
        {
            let name = &own.path.segments.last().unwrap().ident;
            self.with_source.insert(name.to_string());
        }
    }
}

/// What thiserror makes of a definition.
#[derive(Default)]
struct Derived {
    is_error: bool,
    has_source: bool,
}

impl Visit<'_> for Derived {
    fn visit_meta(&mut self, meta: &syn::Meta) {
        let path = meta.path();
        self.has_source |= path.is_ident("source") || path.is_ident("from");
        if let syn::Meta::List(list) = meta {
            let arguments = list.tokens.to_string();
            self.is_error |= path.is_ident("derive") && arguments.contains("Error");
            self.has_source |= path.is_ident("error") && arguments == "transparent";
        }
    }

    fn visit_field(&mut self, field: &syn::Field) {
        self.has_source |= field.ident.as_ref().is_some_and(|name| name == "source");
        visit::visit_field(self, field);
    }
}
