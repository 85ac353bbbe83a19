//! The methods that checks need for their set-up, and the check whose rule each of them is.
//!
//! No check says which of its requests are set-up. A check that fails at one of these methods is compared with the
//! basic check of that method: if that one fails in the same way, the fault has nothing to do with the rule of the
//! first.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use amqp_codec::{Method, MethodId as Id, ShortStr};

use crate::wire::event::{ELSEWHERE, SILENCE};
use crate::wire::failure::Failure;

/// A method in its plainest use.
#[derive(Debug)]
pub(crate) struct Basic {
    /// The check of that use. It needs only the basics before it in [`BASICS`].
    pub(crate) check: &'static str,
    request: Id,
    answer: Id,
    /// Tells the uses of one method apart.
    fits: fn(&Method<'_>) -> bool,
}

const fn basic(check: &'static str, request: Id, answer: Id) -> Basic {
    Basic {
        check,
        request,
        answer,
        fits: |_| true,
    }
}

const fn queue(check: &'static str, fits: fn(&Method<'_>) -> bool) -> Basic {
    Basic {
        fits,
        ..basic(check, Id::QUEUE_DECLARE, Id::QUEUE_DECLARE_OK)
    }
}

const fn exchange(check: &'static str, fits: fn(&Method<'_>) -> bool) -> Basic {
    Basic {
        fits,
        ..basic(check, Id::EXCHANGE_DECLARE, Id::EXCHANGE_DECLARE_OK)
    }
}

/// Whether a queue that is declared is exclusive, and whether it is durable.
fn lifetime(method: &Method<'_>) -> Option<(bool, bool)> {
    match method {
        Method::QueueDeclare(it) if !it.passive => Some((it.exclusive, it.durable)),
        _ => None,
    }
}

fn of_type(method: &Method<'_>, kind: &str) -> bool {
    matches!(method, Method::ExchangeDeclare(it) if !it.passive && it.kind == kind)
}

pub(crate) const CLOSE: &str = "connection.close/answered";
pub(crate) const GET: &str = "basic.get/empty";
pub(crate) const CANCEL: &str = "basic.cancel/answered";
pub(crate) const DELETE_QUEUE: &str = "queue.delete/removes-with-its-messages";
pub(crate) const DELETE_EXCHANGE: &str = "exchange.delete/removes";
/// No request tells of this use: a check says when it has [read a wrong count](Usage::miscounted).
const COUNT: &str = "queue.declare/answered-with-name-and-counts";
/// It does what the teardown of other checks avoids, because brokers have hung at it. So it runs last, and alone.
pub(crate) const LAST: &str = "connection.close/with-a-consumer-on-an-exclusive-queue";

#[rustfmt::skip]
pub(crate) static BASICS: [Basic; 26] = [
    basic(CLOSE, Id::CONNECTION_CLOSE, Id::CONNECTION_CLOSE_OK),
    basic("channel.open/answered", Id::CHANNEL_OPEN, Id::CHANNEL_OPEN_OK),
    basic("basic.qos/answered", Id::BASIC_QOS, Id::BASIC_QOS_OK),
    basic("channel.close/answered", Id::CHANNEL_CLOSE, Id::CHANNEL_CLOSE_OK),
    queue("queue.declare/exclusive-answered", |it| matches!(lifetime(it), Some((true, _)))),
    queue("queue.declare/durable-answered", |it| lifetime(it) == Some((false, true))),
    queue("queue.declare/transient-answered", |it| lifetime(it) == Some((false, false))),
    queue("queue.declare/passive-answered", |it| lifetime(it).is_none()),
    exchange("exchange.declare/type-direct", |it| of_type(it, "direct")),
    exchange("exchange.declare/type-fanout", |it| of_type(it, "fanout")),
    exchange("exchange.declare/type-topic", |it| of_type(it, "topic")),
    exchange("exchange.declare/type-headers", |it| of_type(it, "headers")),
    basic("queue.bind/answered", Id::QUEUE_BIND, Id::QUEUE_BIND_OK),
    basic(GET, Id::BASIC_GET, Id::BASIC_GET_OK),
    basic("basic.consume/answered", Id::BASIC_CONSUME, Id::BASIC_CONSUME_OK),
    basic("basic.consume/ok-before-the-first-delivery", Id::BASIC_CONSUME, Id::BASIC_DELIVER),
    queue(COUNT, |_| false),
    basic(CANCEL, Id::BASIC_CANCEL, Id::BASIC_CANCEL_OK),
    basic("routing/unbound-gets-nothing-more", Id::QUEUE_UNBIND, Id::QUEUE_UNBIND_OK),
    basic(DELETE_QUEUE, Id::QUEUE_DELETE, Id::QUEUE_DELETE_OK),
    basic(DELETE_EXCHANGE, Id::EXCHANGE_DELETE, Id::EXCHANGE_DELETE_OK),
    basic("exchange.bind/routes-on", Id::EXCHANGE_BIND, Id::EXCHANGE_BIND_OK),
    basic("confirm.select/answered", Id::CONFIRM_SELECT, Id::CONFIRM_SELECT_OK),
    basic("basic.publish/confirmed-when-routed", Id::CONFIRM_SELECT, Id::BASIC_ACK),
    basic("tx.select/answered", Id::TX_SELECT, Id::TX_SELECT_OK),
    basic("tx.commit/empty", Id::TX_COMMIT, Id::TX_COMMIT_OK),
];

/// How a basic is broken, where that would cost each check that uses it time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defect {
    /// It is not answered: the answer is waited for only briefly.
    Silent,
    /// The broker does not survive it: it is not sent.
    Fatal,
}

/// What a run has learned so far, by basic check.
pub(crate) type Defects = RefCell<BTreeMap<&'static str, Defect>>;

/// The basic at which a check failed.
#[derive(Debug, Clone)]
pub(crate) struct FailedBasic {
    pub(crate) basic: &'static str,
    /// What came instead of the answer. `None` if the check was cut short because the defect was known.
    pub(crate) found: Option<String>,
}

/// How many consumers of a check are remembered. A broker can announce any number.
const CONSUMERS: usize = 1000;

/// What one check has asked of the broker.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    defects: Rc<Defects>,
    used: RefCell<BTreeSet<&'static str>>,
    /// For each answer, the basic that asked for it last.
    awaited: RefCell<Vec<&'static Basic>>,
    cut_short: Cell<Option<&'static str>>,
    /// The first failed basic that the check has reported, because its failure will not show it.
    told: OnceCell<FailedBasic>,
    /// Connection, channel and tag.
    consumers: RefCell<Vec<(usize, u16, ShortStr<'static>)>>,
}

impl Usage {
    pub(crate) fn new(defects: Rc<Defects>) -> Self {
        Self {
            defects,
            ..Self::default()
        }
    }

    pub(crate) fn defect(&self, basic: &str) -> Option<Defect> {
        self.defects.borrow().get(basic).copied()
    }

    /// The check is about to send this method. It must not if the broker is known not to survive that.
    pub(crate) fn sends(
        &self,
        connection: usize,
        channel: u16,
        method: &Method<'static>,
    ) -> Result<(), Failure> {
        for basic in BASICS
            .iter()
            .filter(|it| it.request == method.id() && (it.fits)(method))
        {
            if self.defect(basic.check) == Some(Defect::Fatal) {
                self.cut_short.set(Some(basic.check));
                return Err(Failure::new(
                    format_args!("a broker that survives {}", basic.request),
                    "not sent",
                ));
            }
            self.used.borrow_mut().insert(basic.check);
            let mut awaited = self.awaited.borrow_mut();
            awaited.retain(|it| it.answer != basic.answer);
            awaited.push(basic);
        }
        self.passes(connection, channel, method);
        Ok(())
    }

    /// Follows the consumers through a method, whichever side sent it.
    pub(crate) fn passes(&self, connection: usize, channel: u16, method: &Method<'static>) {
        let mut consumers = self.consumers.borrow_mut();
        let here = |tag: &ShortStr<'static>| (connection, channel, tag.clone());
        let begun = match method {
            Method::BasicConsume(it) if it.no_wait && !it.consumer_tag.is_empty() => {
                &it.consumer_tag
            }
            Method::BasicConsumeOk(it) => &it.consumer_tag,
            Method::BasicCancel(cancel) => {
                return consumers.retain(|it| *it != here(&cancel.consumer_tag));
            }
            Method::ChannelClose(_) => {
                return consumers.retain(|it| (it.0, it.1) != (connection, channel));
            }
            _ => return,
        };
        if consumers.len() < CONSUMERS {
            consumers.push(here(begun));
        }
    }

    /// The consumers that a connection still has: channel and tag.
    pub(crate) fn consumers(&self, connection: usize) -> Vec<(u16, ShortStr<'static>)> {
        let consumers = self.consumers.borrow();
        let own = consumers.iter().filter(|it| it.0 == connection);
        own.map(|(_, channel, tag)| (*channel, tag.clone()))
            .collect()
    }

    /// The basic that has asked for this answer, if the broker is known not to give it.
    pub(crate) fn unanswered(&self, answer: Id) -> Option<&'static str> {
        let awaited = self.awaited.borrow();
        let basic = awaited.iter().find(|it| it.answer == answer)?;
        (self.defect(basic.check) == Some(Defect::Silent)).then_some(basic.check)
    }

    /// The check has not waited as long as usual for the answer to this basic.
    pub(crate) fn cut_short(&self, basic: &'static str) {
        self.cut_short.set(Some(basic));
    }

    /// queue.declare-ok has this message count, and the check needs another.
    pub(crate) fn miscounted(&self, count: u32) {
        self.told.get_or_init(|| FailedBasic {
            basic: COUNT,
            found: Some(count.to_string()),
        });
    }

    /// The check goes on after this failure, and will end with another.
    pub(crate) fn goes_on_after(&self, failure: &Failure) {
        if let Some(failed_basic) = self.missed_answer(failure) {
            self.told.get_or_init(|| failed_basic);
        }
    }

    /// The basic at which the check failed, if it was one.
    pub(crate) fn failed_basic(&self, failure: Option<&Failure>) -> Option<FailedBasic> {
        if let Some(basic) = self.cut_short.get() {
            return Some(FailedBasic { basic, found: None });
        }
        let failure = failure?;
        let told = self.told.get().cloned();
        told.or_else(|| self.missed_answer(failure))
    }

    fn missed_answer(&self, failure: &Failure) -> Option<FailedBasic> {
        // The name of a method, then `on channel` or `or`: a failure about the fields of the answer is none of these.
        let (answer, rest) = failure.expected.split_once(' ')?;
        let awaited = self.awaited.borrow();
        // A request that was sent in pieces is not among the awaited.
        let mut basics = awaited.iter().copied().chain(&BASICS);
        let basic = basics.find(|it| it.answer.to_string() == answer)?;
        // What other channels have got meanwhile makes no difference.
        let found = match &failure.detail {
            Some(detail) if detail.starts_with(ELSEWHERE) => SILENCE,
            _ => &failure.found,
        };
        (rest.starts_with("on channel ") || rest.starts_with("or ")).then(|| FailedBasic {
            basic: basic.check,
            found: Some(found.to_owned()),
        })
    }

    /// The basics that the check has used, the plainest first. Of a basic check, those before it.
    pub(crate) fn used_by(&self, check: &str) -> Vec<&'static str> {
        let used = self.used.borrow();
        let before = BASICS
            .iter()
            .map(|it| it.check)
            .take_while(|it| *it != check);
        before.filter(|it| used.contains(it)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_are_those_of_harmless_checks() {
        let checks = crate::suite::checks::all();
        for name in BASICS.iter().map(|it| it.check).chain([LAST]) {
            assert!(
                checks.iter().any(|it| it.name == name && !it.hurts),
                "{name}"
            );
        }
    }
}
