//! Plays one sequence on two brokers, move by move, and collects the differences.
//!
//! A live broker works in the background, and does not say when it is done. The broker in memory
//! has done everything when it answers. So it plays along even if two live brokers are compared,
//! and shows what to wait for.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use amqp_broker::Version;
use amqp_codec::Method;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::case::Case;
use super::client::Endpoint;
use super::difference::Difference;
use super::features::Features;
use super::known;
use super::names::Names;
use super::player::{Move, Player};
use super::seen::{Role, Seen, Symptom};
use super::sequence::{Action, Sequence, Step, Trial};
use crate::difference::kind::{Class, Kind};

/// How many moves a step may take. A broker could cancel the watcher again and again.
const MOVES_MAX: usize = 10;
/// A busy machine makes each look slow, so the patience also lasts for so many looks.
const LOOKS_MIN: usize = 6;
/// The least pause after each move, when the broker in memory cannot show what to wait for.
const UNGUIDED_PAUSE: Duration = Duration::from_millis(20);
/// A broker can invent headers without end.
const DIFFERENCES_MAX: usize = 100;

/// How long to wait for a broker whose queues work in the background.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    /// How long an expected event may take. Only a move that differs waits this long.
    pub(super) patience: Duration,
    /// The time after each move for effects that no client can see.
    pub(super) pause: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The first of each symptom, and of each trial.
    pub(super) differences: Vec<Difference>,
    pub(super) moves: u64,
    pub(super) deliveries: u64,
    /// A connection has failed, the time has run out, or the run has been stopped.
    pub(super) is_cut_short: bool,
    pub(super) obstacle: Option<String>,
    /// A step that the case names and that has made no move, though no difference came before it.
    pub(super) idle_step: Option<usize>,
    /// The case with the features that it uses, and its last moves in words, if it has made any.
    pub(super) played: Option<(Case, Vec<String>)>,
}

impl Outcome {
    pub(super) fn difference(&self, symptom: &Kind) -> Option<&Difference> {
        self.differences
            .iter()
            .find(|found| found.symptom == *symptom)
    }

    /// The difference after which the brokers were in different states.
    pub(super) fn divergence(&self) -> Option<&Difference> {
        self.differences
            .iter()
            .find(|found| found.symptom.class.is_divergence())
    }
}

/// The brokers of a comparison.
pub(crate) struct Brokers<'a> {
    /// One or two. A single one is compared with `memory`.
    pub(crate) live: Vec<Endpoint<'a>>,
    pub(crate) memory: Endpoint<'a>,
    /// The series, if these are a RabbitMQ with [`known`] bugs and its imitation in memory.
    pub(crate) known_series: Option<Version>,
}

impl Brokers<'_> {
    /// Says which broker is known to be lost, and how.
    pub(super) fn loss(&self) -> Option<String> {
        self.live.iter().find_map(|Endpoint { broker, .. }| {
            Some(format!("{}: {}", broker.target, broker.loss()?))
        })
    }
}

struct Game<'a> {
    case: &'a Case,
    pace: Pace,
    names: Names,
    live: Vec<Player<'a>>,
    memory: Player<'a>,
    /// Whether the broker in memory is still in the state of the others.
    is_guided: bool,
    known_series: Option<Version>,
    /// The numbers of the steps that were played, and their moves. Each trial begins them anew.
    numbers: Vec<usize>,
    moves: Vec<String>,
    /// Those of the numbers whose steps have only been prepared.
    unfinished: Vec<usize>,
    /// The numbers of the steps that have made a move, in any trial.
    moved: BTreeSet<usize>,
    /// The symptoms so far, each with the subject of its trial.
    shown: BTreeSet<(Kind, Option<&'static str>)>,
    outcome: Outcome,
}

/// What comes after a step.
#[derive(PartialEq, Eq)]
enum Then {
    NextStep,
    NextTrial,
    End,
}

/// Plays the case until its end, until the brokers are in different states, until `stop` is set,
/// or for this `time`. Then it deletes what it has declared.
pub(super) async fn play(
    brokers: &Brokers<'_>,
    case: &Case,
    pace: Pace,
    time: Duration,
    stop: &Cell<bool>,
) -> Outcome {
    let names = names_on(&brokers.memory);
    let (sequence, features) = case.sequence(&names);
    let player = |endpoint| Player::new(endpoint, names_on(endpoint), case);
    let mut game = Game {
        case,
        pace,
        names,
        live: brokers.live.iter().map(player).collect(),
        memory: player(&brokers.memory),
        is_guided: true,
        known_series: brokers.known_series,
        numbers: Vec::new(),
        moves: Vec::new(),
        unfinished: Vec::new(),
        moved: BTreeSet::new(),
        shown: BTreeSet::new(),
        outcome: Outcome::default(),
    };

    let is_complete = timeout(time, game.steps(&sequence.steps, stop)).await == Ok(true);
    game.outcome.is_cut_short |= !is_complete;
    if game.outcome.divergence().is_none() {
        let mut named = case.steps.iter().flatten().copied();
        game.outcome.idle_step = named.find(|number| !game.moved.contains(number));
    }
    if !game.moves.is_empty() {
        let case = Case {
            features,
            ..case.clone()
        };
        game.outcome.played = Some((case, game.moves));
    }

    game.live.push(game.memory);
    join_all(game.live.into_iter().map(Player::clean_up)).await;
    game.outcome
}

fn names_on(endpoint: &Endpoint<'_>) -> Names {
    Names {
        prefix: endpoint.broker.new_prefix() + "-",
        user: endpoint.broker.target.user.clone(),
        vhost: endpoint.broker.target.vhost.to_string_lossy().into_owned(),
        made: Default::default(),
    }
}

impl<'a> Game<'a> {
    fn players(&mut self) -> impl Iterator<Item = &mut Player<'a>> {
        let guide = self.is_guided.then_some(&mut self.memory);
        self.live.iter_mut().chain(guide)
    }

    fn views(&self) -> [&Seen; 2] {
        [&self.live[0], self.live.get(1).unwrap_or(&self.memory)].map(|player| &player.seen)
    }

    /// Returns false if `stop` has ended it.
    async fn steps(&mut self, steps: &[Step], stop: &Cell<bool>) -> bool {
        let (mut trial, mut then) = (None, Then::NextStep);
        for (index, step) in steps.iter().enumerate() {
            if then == Then::End {
                break;
            } else if stop.get() {
                return false;
            } else if std::mem::replace(&mut trial, step.trial) != step.trial {
                (self.numbers, self.moves) = (Vec::new(), Vec::new());
            } else if then == Then::NextTrial {
                continue;
            }
            then = self.step(index, step).await;
        }
        true
    }

    async fn step(&mut self, index: usize, step: &Step) -> Then {
        self.players().for_each(Player::begin_step);
        for _ in 0..MOVES_MAX {
            let moves = self.players().map(|player| player.next_move(index));
            let Some(moves) = moves.collect::<Option<Vec<Move>>>() else {
                break;
            };

            self.moved.insert(step.number);
            if self.numbers.last() != Some(&step.number) {
                self.numbers.push(step.number);
                self.unfinished.push(step.number);
            }
            if self.live[0].has_finished_step() {
                self.unfinished.retain(|number| *number != step.number);
            }
            let verb = moves[0].verb();
            self.moves.push(self.live[0].describe(&moves[0]));

            let turns = self.players().zip(moves);
            join_all(turns.map(|(player, next)| player.make(next))).await;
            self.wait().await;

            let then = self.judge(&verb, step.trial).await;
            self.players().for_each(Player::end_move);
            if then != Then::NextStep {
                return then;
            }
        }
        Then::NextStep
    }

    /// Waits until the effects of a move are over.
    async fn wait(&mut self) {
        let (live, mut pace) = (&mut self.live, self.pace);
        if self.is_guided {
            self.memory.look_until_quiet().await;
            let expected = &self.memory.seen;
            let is_behind = |player: &Player<'_>| {
                !player.seen.agrees(expected) && player.seen.may_become(expected)
            };
            look_while(live, pace, |live| live.iter().any(is_behind)).await;
            if live.iter().all(|player| player.seen.agrees(expected)) {
                return;
            }
        }

        // A report is to show all that the move does.
        pace.pause = pace.pause.max(UNGUIDED_PAUSE);
        let differ = |live: &[Player<'_>]| live.len() == 2 && !live[0].seen.agrees(&live[1].seen);
        look_while(live, pace, differ).await;
    }

    async fn judge(&mut self, verb: &str, trial: Option<Trial>) -> Then {
        let [one, other] = self.views();
        let (symptoms, words) = (one.symptoms(other), one.outcome());
        let has_diverged = one.divergence(other).is_some();
        let is_refused = one.has(Role::Refusal) || one.has(Role::InternalError);
        let deliveries = one.texts(&[Role::Message]).len();
        let had_outage = one.has(Role::Outage) || other.has(Role::Outage);

        self.outcome.obstacle = one.obstacle.clone().or(other.obstacle.clone());
        self.outcome.is_cut_short |= had_outage || self.outcome.obstacle.is_some();
        if self.outcome.obstacle.is_some() {
            return Then::End;
        }

        self.outcome.moves += 1;
        self.outcome.deliveries += deliveries as u64;
        for symptom in symptoms {
            self.add(symptom, verb, trial);
        }
        if let Some(last) = self.moves.last_mut().filter(|_| !words.is_empty()) {
            *last += &format!(" -> {words}");
        }

        let is_astray = self.is_guided && self.live[0].seen.divergence(&self.memory.seen).is_some();
        if self.views()[0].counts != self.views()[1].counts {
            // The numbers of consumers would differ after each further move, at the cost of a wait.
            self.players()
                .for_each(|player| player.counts_consumers = false);
        }

        match trial {
            _ if had_outage => Then::End,
            Some(_) if has_diverged || is_astray => {
                join_all(self.players().map(Player::disconnect)).await;
                Then::NextTrial
            }
            Some(_) if is_refused => Then::NextTrial,
            _ if has_diverged => Then::End,
            _ => {
                self.is_guided &=
                    self.live.len() == 1 || self.live[0].seen.agrees(&self.memory.seen);
                Then::NextStep
            }
        }
    }

    fn add(&mut self, symptom: Symptom, verb: &str, trial: Option<Trial>) {
        let (class, name) = (symptom.class, symptom.name.as_str());
        let (word, needs_features) = match class {
            Class::Header => match header_group(name) {
                Some(group) => (group, false),
                None => ("published", true),
            },
            Class::ReplyCode | Class::ReplyText => (verb, false),
            Class::InternalError | Class::Answer => (verb, true),
            Class::Count if name == "message-count" => (verb, true),
            _ => (name, true),
        };
        let kind = Kind::new(class).with([word]);

        // Each trial can have an example, and the steps outside of trials have one together.
        let trial = trial.filter(|_| needs_features || class == Class::ReplyCode);
        let key = (kind.clone(), trial.map(|trial| trial.subject));
        if self.shown.len() == DIFFERENCES_MAX || !self.shown.insert(key) {
            return;
        }

        let mut case = self.case.clone();
        case.steps = Some(self.numbers.clone());
        let sequence;
        (sequence, case.features) = case.sequence(&self.names);
        let edge = match trial {
            // A wrong count would show in the trial of each argument.
            _ if class == Class::Count => None,
            Some(trial) => trial
                .is_sent_in(&self.moves)
                .then(|| trial.subject.to_owned()),
            None if verb == "queue.declare" && needs_features => {
                sequence.steps.last().and_then(Step::changed_argument)
            }
            None => None,
        };

        let place = self.live[0].place_of_difference(self.views()[1]);
        let [one, other] = self.views().map(|seen| seen.texts(&[Role::Message]));
        let moment = match class {
            Class::Messages if one == other => format!("ready-after-{verb}"),
            _ => format!("after-{verb}"),
        };
        let doubtful = doubtful(&sequence, &symptom.answers.join(" "));
        let features = match needs_features {
            true => case.features_without(sequence, &self.unfinished),
            false => Features::new(),
        };

        let subject = trial.map(|trial| trial.subject);
        let mut difference = Difference {
            symptom: kind,
            place: place.filter(|_| matches!(class, Class::Messages | Class::Order)),
            edge,
            features,
            moment,
            other_words: case.features.iter().copied().chain(subject).collect(),
            case,
            doubtful,
            moves: self.moves.clone(),
            answers: symptom.answers,
            known: None,
        };
        if let Some(series) = self.known_series {
            difference.known = known::bug(series, &difference, self.views());
        }
        self.outcome.differences.push(difference);
    }
}

/// The steps for each queue, and the publishes whose messages are not in the answers.
fn doubtful(sequence: &Sequence, answers: &str) -> Vec<Vec<usize>> {
    let mut groups = vec![Vec::new(); sequence.queues.len()];
    let mut publishes = Vec::new();
    for step in sequence.steps.iter().rev().skip(1) {
        let body = format!("m{}", step.number);
        let is_named = answers.split([' ', ',', ';']).any(|word| word == body);
        match (&step.action, groups.get_mut(step.queue)) {
            (Action::Send(Method::ExchangeDeclare(_)) | Action::Settle { .. }, _) | (_, None) => {}
            (_, Some(group)) => group.push(step.number),
        }
        if matches!(step.action, Action::Publish(_)) && !is_named {
            publishes.push(step.number);
        }
    }
    groups.push(publishes);
    groups
}

/// The name under which a header counts, unless it is one of those that the sequences publish.
fn header_group(name: &str) -> Option<&str> {
    let is_published =
        ["h", "i"].contains(&name) || name.starts_with("own-") || name.starts_with("x-own");
    let group = ["x-first-death", "x-last-death"]
        .into_iter()
        .find(|group| name.starts_with(group));
    (!is_published).then_some(group.unwrap_or(name))
}

/// Looks at least once, and again while something is pending and the patience lasts.
async fn look_while(
    players: &mut [Player<'_>],
    pace: Pace,
    is_pending: impl Fn(&[Player<'_>]) -> bool,
) {
    if !pace.pause.is_zero() {
        sleep(pace.pause).await;
    }

    let (began, mut wait) = (Instant::now(), Duration::from_millis(1));
    for looks in 1.. {
        // The time is taken before the look, so that a slow look does not use up the patience.
        let is_last = looks >= LOOKS_MIN && began.elapsed() >= pace.patience;
        join_all(players.iter_mut().map(Player::look)).await;
        let is_cut_off =
            |player: &Player<'_>| player.seen.has(Role::Outage) || player.seen.obstacle.is_some();
        if is_last || players.iter().any(is_cut_off) || !is_pending(players) {
            return;
        }
        sleep(wait).await;
        wait = (wait * 2).min(pace.patience / 4);
    }
}
