//! Generated conversations find the bugs of a broker. Each bug changes the frames on their way to or
//! from the broker in memory. Time is virtual, so a silence is certain.

use std::time::Duration;

use amqp_codec::conversation::{Failure, Peer, Reduction, Violation, seed};
use amqp_codec::{Frame, Limits, Method, MethodId, RawFrame, basic, short, tx};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[derive(Clone, Copy)]
enum Bug {
    Misreads(fn(&mut Method<'_>)),
    Misstates(fn(&mut Method<'_>)),
    Ignores(MethodId),
    Withholds(MethodId),
    CommitsAtRollback,
    ChangesBodies,
}

macro_rules! set {
    ($method:ident.$field:ident = $value:expr) => {
        |method| {
            if let Method::$method(method) = method {
                method.$field = $value;
            }
        }
    };
}

const DROPS_ALL: Bug = Bug::Misreads(|method| {
    if let Method::BasicPublish(publish) = method
        && publish.routing_key.len() > "a.b".len()
    {
        *publish = basic::Publish::default();
    }
});

/// Each bug, and words from a failure that it causes.
const BUGS: &[(Bug, &str)] = &[
    (DROPS_ALL, "lost or held back"),
    (
        Bug::Misreads(set!(BasicReject.requeue = false)),
        "lost a message",
    ),
    (
        Bug::Misreads(set!(BasicNack.requeue = true)),
        "after it was acked or discarded",
    ),
    (
        Bug::Ignores(MethodId::BASIC_ACK),
        "after it was acked or discarded",
    ),
    (
        Bug::Misreads(set!(BasicNack.multiple = true)),
        "while it was unsettled",
    ),
    (
        Bug::Misreads(set!(BasicQos.prefetch_count = 0)),
        "prefetch limit",
    ),
    (
        Bug::Misreads(set!(BasicQos.prefetch_count = 1)),
        "has room for it",
    ),
    (
        Bug::Misreads(set!(BasicPublish.mandatory = false)),
        "never returned",
    ),
    (
        Bug::Misreads(set!(BasicPublish.mandatory = false)),
        "had not returned",
    ),
    (
        Bug::Misreads(set!(ExchangeDeclare.kind = short!("fanout"))),
        "not bound for it",
    ),
    (
        Bug::Misreads(set!(ExchangeDeclare.kind = short!("direct"))),
        "that has a queue",
    ),
    (
        Bug::Misstates(set!(BasicGetOk.redelivered = false)),
        "without `redelivered`",
    ),
    (Bug::Withholds(MethodId::BASIC_ACK), "never confirmed"),
    (Bug::CommitsAtRollback, "not committed"),
    (Bug::ChangesBodies, "changed the body"),
];

/// The broker with its bug.
struct Tamperer {
    bug: Bug,
    is_rolling_back: bool,
}

impl Tamperer {
    fn pass(&mut self, mut input: &[u8], to_broker: bool) -> Vec<u8> {
        if input.starts_with(b"AMQP") {
            return input.to_vec();
        }
        let mut output = Vec::new();
        while let Some((raw, len)) = RawFrame::parse(input, &Limits::UNLIMITED).unwrap() {
            input = &input[len..];
            let ones = vec![1; raw.payload.len()];
            let mut frame = raw.decode(&Limits::UNLIMITED).unwrap();
            match (self.bug, to_broker, &mut frame) {
                (Bug::Misreads(change), true, Frame::Method { method, .. })
                | (Bug::Misstates(change), false, Frame::Method { method, .. }) => change(method),
                (Bug::Ignores(id), true, _) | (Bug::Withholds(id), false, _)
                    if raw.method_id() == Some(id) =>
                {
                    continue;
                }
                (Bug::CommitsAtRollback, _, Frame::Method { method, .. }) => self.commit(method),
                (Bug::ChangesBodies, false, Frame::Body { payload, .. }) => *payload = &ones,
                _ => {}
            }
            frame.encode(&mut output).unwrap();
        }
        assert!(input.is_empty());
        output
    }

    fn commit(&mut self, method: &mut Method<'_>) {
        *method = match method {
            Method::TxRollback(_) => tx::Commit {}.into(),
            Method::TxCommitOk(_) if self.is_rolling_back => tx::RollbackOk {}.into(),
            _ => return,
        };
        self.is_rolling_back = !self.is_rolling_back;
    }
}

async fn converse(bug: Bug, choices: &[u8]) -> Result<Option<Violation>, Failure> {
    let broker = amqp_broker::Broker::start().await.unwrap();
    let (mut stream, other_end) = tokio::io::duplex(64 << 20);
    broker.serve(other_end);
    let mut client = Peer::client(choices);
    let mut tamperer = Tamperer {
        bug,
        is_rolling_back: false,
    };
    while !client.is_over() {
        let _ = stream
            .write_all(&tamperer.pass(&client.take_output(), true))
            .await;
        let mut answer = Vec::new();
        let _ =
            tokio::time::timeout(Duration::from_millis(10), stream.read_to_end(&mut answer)).await;
        match answer.is_empty() {
            true => client.handle_end_of_stream(),
            false => client.handle_input(&tamperer.pass(&answer, false)),
        }
    }
    client.verdict()
}

#[tokio::test(start_paused = true)]
async fn each_is_found() {
    converse(Bug::Misreads(|_| {}), &seed(0)).await.unwrap();
    'bugs: for (bug, words) in BUGS {
        for number in 0..200 {
            let verdict = converse(*bug, &seed(number)).await;
            if verdict.is_err_and(|failure| failure.reason().contains(words)) {
                continue 'bugs;
            }
        }
        panic!("no failure says {words:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failure_is_reduced_to_a_short_transcript() {
    let bug = Bug::Ignores(MethodId::BASIC_ACK);
    let lines = |failure: &Failure| failure.to_string().lines().count();
    let failure = converse(bug, &seed(0)).await.unwrap_err();
    assert!(lines(&failure) > 200, "{failure}");
    let mut reduction = Reduction::new(&seed(0), failure);
    while let Some(candidate) = reduction.candidate() {
        reduction.report(converse(bug, &candidate).await);
    }
    let failure = converse(bug, reduction.choices()).await.unwrap_err();
    assert!(
        lines(&failure) < 80 && failure.reason().contains("discarded"),
        "{failure}"
    );
}
