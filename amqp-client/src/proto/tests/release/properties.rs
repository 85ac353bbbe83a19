//! Mixes released, forgotten and ordinary publishes whose bodies are easy to confuse.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;
use crate::proto::tests::reached::Reached;

/// What happens to the header `x-return-number`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Numbers {
    Returned,
    NotSent,
    DroppedByBroker,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    NotMandatory,
    Routed,
    Unroutable,
}

/// An index chooses among the publishes that the broker has not confirmed.
#[derive(Debug, Clone)]
enum Action {
    Publish(Route, &'static str),
    Release(Index),
    Forget(Index),
    Answer { index: Index, ack: bool },
    TimeOut,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let route = select(&[Route::NotMandatory, Route::Routed, Route::Unroutable]);
    let body = select(&["", "one", "two", "three"]);
    let action = prop_oneof![
        10 => (route, body).prop_map(|(route, body)| Action::Publish(route, body)),
        8 => any::<Index>().prop_map(Action::Release),
        4 => any::<Index>().prop_map(Action::Forget),
        10 => any::<(Index, bool)>().prop_map(|(index, ack)| Action::Answer { index, ack }),
        1 => Just(Action::TimeOut),
    ];
    prop::collection::vec(action, 0..60)
}

#[derive(Debug)]
struct Sent {
    publication: Publication,
    route: Route,
    is_released: bool,
    is_forgotten: bool,
    is_returned: bool,
    /// The outcome that the broker's frames and the clock imply.
    expected: Option<&'static str>,
    reported: Option<&'static str>,
}

struct Model {
    session: Session,
    channel: ChannelId,
    numbers: Numbers,
    sent: BTreeMap<u64, Sent>,
    unconfirmed: Vec<u64>,
    /// The bodies that the broker has returned, and that no event has reported yet.
    unreported: Vec<Bytes>,
}

impl Model {
    fn new(numbers: Numbers) -> Self {
        let options = match numbers {
            Numbers::NotSent => ConfirmOptions::default().without_return_numbers(),
            Numbers::Returned | Numbers::DroppedByBroker => ConfirmOptions::default(),
        };
        let (session, channel) = session_on(RABBITMQ, options);
        Model {
            session,
            channel,
            numbers,
            sent: BTreeMap::new(),
            unconfirmed: Vec::new(),
            unreported: Vec::new(),
        }
    }

    fn sent(&mut self, seq: u64) -> &mut Sent {
        self.sent.get_mut(&seq).expect("published")
    }

    fn act(&mut self, action: Action) {
        let channel = self.channel;
        match action {
            Action::Publish(route, body) => self.publish(route, body),
            _ if self.unconfirmed.is_empty() => {}
            Action::Release(index) => {
                let seq = *index.get(&self.unconfirmed);
                self.sent(seq).is_released |= release(&mut self.session, channel, seq);
            }
            Action::Forget(index) => {
                let seq = PublishSeq(*index.get(&self.unconfirmed));
                self.session.conn.forget(PublishId { channel, seq });
                self.sent(seq.0).is_forgotten = true;
            }
            Action::Answer { index, ack } => self.answer(*index.get(&self.unconfirmed), ack),
            Action::TimeOut => {
                self.session.advance(seconds(31));
                for sent in self.sent.values_mut() {
                    sent.expected.get_or_insert(match sent.is_returned {
                        true => "returned",
                        false => "unknown",
                    });
                }
                self.check_events();
            }
        }
    }

    fn publish(&mut self, route: Route, body: &'static str) {
        let publication = match route {
            Route::NotMandatory => plain(body),
            Route::Routed | Route::Unroutable => mandatory(body),
        };
        let Ok(seq) = self.session.try_publish(self.channel, publication.clone()) else {
            // On such a channel, a mandatory publish waits for one that looks like it.
            return assert_eq!(self.numbers, Numbers::NotSent);
        };
        self.session.transmit();
        let sent = Sent {
            publication,
            route,
            is_released: false,
            is_forgotten: false,
            is_returned: false,
            expected: None,
            reported: None,
        };
        self.sent.insert(seq, sent);
        self.unconfirmed.push(seq);
    }

    /// Sends the return of a publish if that is due, and otherwise its confirm.
    fn answer(&mut self, seq: u64, ack: bool) {
        let sent = self.sent.get_mut(&seq).expect("published");
        if sent.route == Route::Unroutable && !sent.is_returned {
            sent.is_returned = true;
            self.unreported
                .push(sent.publication.message.body().clone());
            self.session.feed(match self.numbers {
                Numbers::Returned => wire().returned(1, &sent.publication, seq),
                Numbers::NotSent | Numbers::DroppedByBroker => {
                    wire().returned_with(1, &sent.publication, &Properties::EMPTY)
                }
            });
        } else {
            let (frames, expected) = match ack {
                true if sent.is_returned => (wire().ack(1, seq, false), "returned"),
                true => (wire().ack(1, seq, false), "acked"),
                false => (wire().nack(1, seq, false), "nacked"),
            };
            sent.expected.get_or_insert(expected);
            self.unconfirmed.retain(|other| *other != seq);
            self.session.feed(frames);
        }
        self.check_events();
    }

    fn check_events(&mut self) {
        for event in self.session.events() {
            match event {
                Event::Settled(_, seq, outcome) => self.check_outcome(seq, outcome),
                Event::Returned(_, returned) => self.check_return(&returned.publication),
                other => panic!("{other:?}"),
            }
        }
    }

    fn check_outcome(&mut self, seq: u64, outcome: Outcome) {
        let is_exact = self.numbers != Numbers::DroppedByBroker;
        let sent = self.sent(seq);
        let reported = name(&outcome);
        assert_eq!(sent.reported.replace(reported), None, "{sent:?}");
        if is_exact || sent.route == Route::NotMandatory || reported != "unknown" {
            assert_eq!(sent.reported, sent.expected, "{sent:?}");
        }

        let Some(publication) = outcome.into_publication() else {
            return;
        };
        assert!(
            sent.is_released || publication == sent.publication,
            "{sent:?}"
        );
        if sent.is_returned && is_exact {
            self.check_return(&publication);
        }
    }

    fn check_return(&mut self, publication: &Publication) {
        let body = publication.message.body();
        let index = self.unreported.iter().position(|other| other == body);
        self.unreported
            .remove(index.expect("the broker returned this body"));
    }
}

#[test]
fn outcomes_stay_true_and_returns_stay_whole() {
    let reached = Reached::default();
    proptest!(ProptestConfig::with_cases(300), |(
        numbers in select(&[Numbers::Returned, Numbers::NotSent, Numbers::DroppedByBroker]),
        actions in actions(),
    )| {
        let mut model = Model::new(numbers);
        for action in actions {
            model.act(action);
        }
        while let Some(&seq) = model.unconfirmed.first() {
            model.answer(seq, true);
        }

        prop_assert!(model.unreported.is_empty(), "{:?}", model.unreported);
        prop_assert!(model.sent.values().all(|sent| sent.is_forgotten || sent.reported.is_some()));
        let status = model.session.status(model.channel);
        prop_assert_eq!((status.in_flight, status.bytes_in_flight), (0, 0));

        for sent in model.sent.values().filter(|sent| sent.is_returned) {
            reached.count_if("released and returned", sent.is_released);
            reached.count_if("forgotten and returned", sent.is_forgotten);
            reached.count(match numbers {
                Numbers::Returned => "with a number",
                Numbers::NotSent => "without a number",
                Numbers::DroppedByBroker => "with a dropped number",
            });
        }
    });
    reached.assert_often(&[
        "released and returned",
        "forgotten and returned",
        "with a number",
        "without a number",
        "with a dropped number",
    ]);
}
