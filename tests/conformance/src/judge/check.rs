//! What a check is, and how it is written down.

use std::fmt;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use crate::broker::context::Context;
use crate::broker::size::Size;
use crate::judge::edition::Change;
use crate::judge::harm::Harm;
use crate::judge::labels::Labels;
use crate::wire::extension::Extension;
use crate::wire::failure::Failure;

/// A named check of one rule.
pub struct Check {
    /// Its name: `GROUP/what-is-checked`, where the group is a class, `basic`, or a method, `basic.publish`. It stays the
    /// same, because profiles, reports and people refer to it.
    pub name: &'static str,
    /// How much the rule binds.
    pub level: Level,
    /// Where the rule is from.
    pub source: Source,
    /// The rule in our own words.
    pub rule: &'static str,
    /// What is sent.
    pub sends: &'static str,
    /// What is expected.
    pub expects: &'static str,
    /// Whether it would hurt a broker that others use: it then needs `--hurt`, and runs alone.
    pub hurts: bool,
    /// Whether it moves many megabytes. It then runs alone, or it would make others time out.
    pub(crate) is_large: bool,
    /// The size at which it runs, if it is a heavy check.
    pub(crate) size: Option<Size>,
    /// How long it may take at most, cleaning up not counted.
    pub deadline: Duration,
    pub(crate) labels: Labels,
    body: Box<dyn Run>,
}

/// How much a rule binds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Level {
    /// A MUST of the specification, or what follows from one.
    Must,
    /// A SHOULD of the specification: not to keep it is non-strict.
    Should,
    /// An extension, or a promise, of RabbitMQ.
    #[serde(rename = "rabbitmq")]
    RabbitMq,
    /// The specification is silent: what the broker does is observed. It must answer at all.
    Silent,
}

impl Level {
    /// All of them, what binds most first.
    pub const ALL: [Self; 4] = [Self::Must, Self::Should, Self::RabbitMq, Self::Silent];
}

/// In any case: `must`, `rabbitmq`.
impl std::str::FromStr for Level {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = |level: &Self| level.to_string().eq_ignore_ascii_case(text);
        let level = Self::ALL.into_iter().find(named);
        level.ok_or_else(|| "must, should, rabbitmq or silent".to_owned())
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Must => "must",
            Self::Should => "should",
            Self::RabbitMq => "RabbitMQ",
            Self::Silent => "silent",
        })
    }
}

/// Where a rule is from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The machine-readable specification of 0-9-1: class, method or field, and the rule's name where it has one:
    /// `basic.qos.prefetch-size`, `basic.qos rule 01`.
    Spec(&'static str),
    /// The text of the specification, by section: `4.2.3 General Frame Format`.
    Text(&'static str),
    /// A document of RabbitMQ, by title: `Consumer Acknowledgements and Publisher Confirms`.
    /// For what no document says, a file of its source.
    RabbitMq(&'static str),
    /// Any other document, which reports name just as it is given: `gateway policy 1`.
    Own(&'static str),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Spec(rule) => write!(f, "AMQP 0-9-1, {rule}"),
            Self::Text(section) => write!(f, "AMQP 0-9-1, section {section}"),
            Self::RabbitMq(title) => write!(f, "RabbitMQ, {title}"),
            Self::Own(source) => f.write_str(source),
        }
    }
}

/// How long a check may take unless it says otherwise. Each answer that it waits for has a few seconds: this is for brokers
/// that always say something and never the right thing, and leaves time to those that are slow.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// Begins a check: `check("basic.get/empty").must(..).sends(..).expects(..).run(async |cx| ..)`.
pub fn check(name: &'static str) -> Builder {
    Builder {
        name,
        level: Level::Must,
        source: Source::Spec(""),
        rule: "",
        sends: "",
        expects: "",
        hurts: false,
        is_large: false,
        size: None,
        deadline: DEADLINE,
        labels: Labels::default(),
    }
}

/// A check to be.
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct Builder {
    name: &'static str,
    level: Level,
    source: Source,
    rule: &'static str,
    sends: &'static str,
    expects: &'static str,
    hurts: bool,
    is_large: bool,
    size: Option<Size>,
    deadline: Duration,
    labels: Labels,
}

impl Builder {
    /// A rule that binds.
    pub fn must(self, source: Source, rule: &'static str) -> Self {
        self.rule(Level::Must, source, rule)
    }

    /// A recommendation.
    pub fn should(self, source: Source, rule: &'static str) -> Self {
        self.rule(Level::Should, source, rule)
    }

    /// Where the specification is silent: what it does not say.
    pub fn silent(self, source: Source, question: &'static str) -> Self {
        self.rule(Level::Silent, source, question)
    }

    /// An extension or a promise of RabbitMQ.
    pub fn rabbitmq(self, title: &'static str, rule: &'static str) -> Self {
        self.rule(Level::RabbitMq, Source::RabbitMq(title), rule)
    }

    fn rule(mut self, level: Level, source: Source, rule: &'static str) -> Self {
        (self.level, self.source, self.rule) = (level, source, rule);
        self
    }

    /// What is sent.
    pub fn sends(mut self, sends: &'static str) -> Self {
        self.sends = sends;
        self
    }

    /// What is expected.
    pub fn expects(mut self, expects: &'static str) -> Self {
        self.expects = expects;
        self
    }

    /// It would hurt a broker that others use.
    pub fn hurts(mut self) -> Self {
        self.hurts = true;
        self
    }

    /// It moves many megabytes, so it runs alone and may take longer.
    pub(crate) fn large(mut self) -> Self {
        (self.is_large, self.deadline) = (true, 3 * DEADLINE);
        self
    }

    /// Its full size could harm others on a small broker, so it runs small unless the user asks for
    /// more. It takes its numbers from [`Context::size`], and runs alone at either size.
    pub(crate) fn heavy(mut self) -> Self {
        self.size = Some(Size::Small);
        self.large()
    }

    /// How long it may take at most; [`DEADLINE`] unless said.
    pub fn deadline(mut self, seconds: u64) -> Self {
        self.deadline = Duration::from_secs(seconds);
        self
    }

    /// What is at stake if the rule is broken. Default: [`Harm::Valid`].
    pub(crate) fn harm(mut self, harm: Harm) -> Self {
        self.labels.stated_harm = Some(harm);
        self
    }

    /// A broker that announces this extension has to pass, because the check needs no other feature
    /// of RabbitMQ.
    pub(crate) fn promised_by(mut self, extension: Extension) -> Self {
        self.labels.promised_by = Some(extension);
        self
    }

    /// The edition that added the check. Default: 1.
    pub(crate) fn since(mut self, edition: u32) -> Self {
        self.labels.since = edition;
        self
    }

    /// What later editions have changed in it.
    pub(crate) fn changed(mut self, changes: &'static [Change]) -> Self {
        self.labels.changes = changes;
        self
    }

    /// The rule alone, for a result that no run against a broker makes.
    pub(crate) fn without_body(mut self) -> Check {
        self.labels.failure_is_damage = true;
        self.run(async |_| Ok(()))
    }

    /// What it does.
    pub fn run<F>(self, run: F) -> Check
    where
        F: AsyncFn(&mut Context) -> Result<(), Failure> + 'static,
    {
        Check {
            name: self.name,
            level: self.level,
            source: self.source,
            rule: self.rule,
            sends: self.sends,
            expects: self.expects,
            hurts: self.hurts,
            is_large: self.is_large,
            size: self.size,
            deadline: self.deadline,
            labels: self.labels,
            body: Box::new(run),
        }
    }
}

impl Check {
    /// Makes a heavy check, such as `queue.classic/large-backlog`, run at its full size. That can
    /// raise an alarm on a small broker, or use up its channels. Other checks stay as they are.
    #[must_use]
    pub fn at_full_size(mut self) -> Self {
        self.size = self.size.and(Some(Size::Full));
        self
    }

    /// The part of the name before the slash.
    pub fn group(&self) -> &'static str {
        self.name.split('/').next().unwrap_or(self.name)
    }

    /// The class: the part of the group before the dot.
    pub fn class(&self) -> &'static str {
        let group = self.group();
        group.split('.').next().unwrap_or(group)
    }

    pub(crate) async fn run(&self, context: &mut Context) -> Result<(), Failure> {
        self.body.run(context).await
    }
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Check")
            .field("name", &self.name)
            .field("level", &self.level)
            .finish_non_exhaustive()
    }
}

/// An async closure behind a pointer.
trait Run {
    fn run<'a>(&'a self, context: &'a mut Context) -> LocalBoxFuture<'a, Result<(), Failure>>;
}

impl<F: AsyncFn(&mut Context) -> Result<(), Failure>> Run for F {
    fn run<'a>(&'a self, context: &'a mut Context) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(self(context))
    }
}
