//! What each wrong broker is put to.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, LazyLock, PoisonError};

use amqp_conformance::control::Control;
use amqp_conformance::report::{self, CheckResult};
use amqp_conformance::runner::{self, Options, PANIC};
use amqp_conformance::{Profile, Target, Verdict, checks};
use amqp_tests::{Broker, Version};
use futures_util::{StreamExt as _, stream};
use libtest_mimic::Failed;
use tokio::sync::{Mutex, MutexGuard, OnceCell};

use crate::failures;
use crate::mended::MendedBroker;
use amqp_tests::wrong::{Fault, WrongBroker, nothing, serve};

/// Short, because a wrong broker is often one that says nothing; and for a machine that is busy otherwise.
pub(crate) const TIMEOUT_FACTORS: [f64; 3] = [0.25, 1.0, 4.0];

/// How many of a broker's checks are run side by side.
const AT_ONCE: usize = 6;

/// The node behind the proxies.
const VERSION: Version = Version::V4_0;

/// Each check that it names passes behind the proxy when nothing is changed, and fails when it is.
pub(crate) fn is_caught(wrong: &WrongBroker) -> Result<(), Failed> {
    if wrong.caught_by.is_empty() {
        return Err("no check is named".into());
    }
    side_by_side(&wrong.caught_by, async |check: &'static str| {
        holds(check, wrong).await
    })
}

pub(crate) fn side_by_side<T: Copy>(
    cases: &[T],
    trial: impl AsyncFn(T) -> Result<(), String>,
) -> Result<(), Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let complaints: Vec<String> = stream::iter(cases)
            .map(|case| trial(*case))
            .buffer_unordered(AT_ONCE)
            .filter_map(async |held| held.err())
            .collect()
            .await;
        match complaints.is_empty() {
            true => Ok(()),
            false => Err(complaints.join("\n").into()),
        }
    })
}

/// The check passes without the fault and fails with it as expected, with no less time.
async fn holds(check: &'static str, wrong: &WrongBroker) -> Result<(), String> {
    if !conforms(check) && !is_up_to_timing(check) {
        return Err(format!("{check}: the node is not known to pass it"));
    }
    let node = &Node::of(check).await;
    let least = passes_unharmed(check, node).await?;
    let mut complaint = String::new();
    // On a busy machine the check may run out of time before it meets the fault.
    for factor in TIMEOUT_FACTORS
        .into_iter()
        .filter(|factor| *factor >= least)
    {
        let result = run(check, node, Arc::clone(&wrong.fault), factor).await;
        let failure = report::failure(&result);
        if let Some(why) = not_caught(&result) {
            return Err(format!("{why}:\n{failure}"));
        }
        match failures::compare(wrong.name, &result) {
            Ok(()) => return Ok(()),
            Err(why) => complaint = format!("{why}:\n{failure}"),
        }
    }
    Err(complaint)
}

/// The patience at which the check passes behind a proxy that changes nothing. Found out once for each check, however many
/// brokers it has to catch.
async fn passes_unharmed(check: &'static str, node: &Node) -> Result<f64, String> {
    type Known = BTreeMap<&'static str, Arc<OnceCell<Result<f64, String>>>>;
    static KNOWN: std::sync::Mutex<Known> = std::sync::Mutex::new(BTreeMap::new());
    let known = {
        let mut all = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(all.entry(check).or_default())
    };
    let find_out = async || {
        let mut complaint = String::new();
        for factor in TIMEOUT_FACTORS {
            let right = run(check, node, nothing(), factor).await;
            if !right.verdict.fails(true) {
                return Ok(factor);
            }
            complaint = format!("without the fault:\n{}", report::failure(&right));
        }
        Err(complaint)
    };
    known.get_or_init(find_out).await.clone()
}

/// Each check that it names passes behind the proxy; that no node passes it without is what the profiles say.
pub(crate) fn passes(mended: &MendedBroker) -> Result<(), Failed> {
    side_by_side(&mended.passes, async |check: &'static str| {
        if conforms(check) {
            return Err(format!("{check}: the node passes it as it is"));
        }
        let node = &Node::of(check).await;
        let mut complaint = String::new();
        for factor in TIMEOUT_FACTORS {
            let result = run(check, node, Arc::clone(&mended.fault), factor).await;
            if result.verdict == Verdict::Passed {
                return Ok(());
            }
            complaint = report::failure(&result);
        }
        Err(complaint)
    })
}

/// Whether there is such a check, and the node's profile has no deviation from it.
fn conforms(check: &str) -> bool {
    checks::all().iter().any(|it| it.name == check) && !deviates(check)
}

/// What a check is held against.
pub(crate) enum Node {
    Shared(SocketAddr),
    /// For checks that RabbitMQ passes only with luck.
    InMemory(amqp_broker::Broker),
    /// For checks that hurt, one at a time.
    Hurt(MutexGuard<'static, Option<Broker>>),
}

impl Node {
    async fn of(check: &str) -> Self {
        static HURT: Mutex<Option<Broker>> = Mutex::const_new(None);
        if is_up_to_timing(check) {
            return Self::in_memory().await;
        }
        if !checks::all().iter().any(|it| it.name == check && it.hurts) {
            return Self::Shared(Broker::shared(VERSION).await.address());
        }
        let mut node = HURT.lock().await;
        if node.is_none() {
            *node = Some(Broker::start(VERSION).await);
        }
        Self::Hurt(node)
    }

    pub(crate) async fn in_memory() -> Self {
        Self::InMemory(amqp_broker::Broker::start().await.expect("a free port"))
    }

    fn address(&self) -> SocketAddr {
        match self {
            Self::Shared(address) => *address,
            Self::InMemory(broker) => broker.address(),
            Self::Hurt(node) => node.as_ref().expect("it was just started").address(),
        }
    }

    fn operator(&self) -> Option<Control> {
        match self {
            Self::Shared(_) | Self::InMemory(_) => None,
            Self::Hurt(node) => {
                let node = node.as_ref()?.clone();
                Some(Control::new(move |what, vhost| {
                    node.clone().operate(what, vhost)
                }))
            }
        }
    }
}

async fn run(name: &str, node: &Node, fault: Fault, factor: f64) -> CheckResult {
    let options = Options {
        timeout_factor: factor,
        hurt: true,
        control: node.operator(),
        ..Options::default()
    };
    run_with(name, node, fault, options).await
}

pub(crate) async fn run_with(
    name: &str,
    node: &Node,
    fault: Fault,
    options: Options,
) -> CheckResult {
    let address = serve(node.address(), fault).await;
    let target = Target::parse(&format!("amqp://{address}")).expect("an address makes a URL");
    let check = checks::all().into_iter().find(|it| it.name == name);
    let check = Rc::new(check.expect("it was found before"));
    let options = Options {
        // It is not gone, it is wrong.
        patience: None,
        ..options
    };
    let mut found = runner::run(vec![check], &target, None, &options, |_| {}).await;
    // A fault in its teardown comes after it.
    found.results.remove(0)
}

/// Why this is not how a check catches a wrong broker.
fn not_caught(result: &CheckResult) -> Option<&'static str> {
    let found = result.found.as_deref();
    let failed = [Verdict::Failed, Verdict::NonStrict, Verdict::Extension];
    if !failed.contains(&result.verdict) {
        Some("the check does not fail")
    } else if found == Some(PANIC) {
        Some("the check fails for another reason")
    } else if result.rule.is_empty() || !report::failure(result).contains(&result.rule) {
        Some("the rule is not named")
    } else {
        None
    }
}

/// A check that nothing makes fail says nothing. What a real RabbitMQ does not pass is caught by that.
pub(crate) fn every_check_is_caught(caught: &BTreeSet<&str>) -> Result<(), Failed> {
    let all = checks::all();
    let missing: Vec<&str> = all
        .iter()
        .map(|check| check.name)
        .filter(|name| !caught.contains(name) && !deviates(name))
        .collect();
    match missing.is_empty() {
        true => Ok(()),
        false => Err(format!("no wrong broker is caught by {}", missing.join(", ")).into()),
    }
}

/// A check that nothing passes asks for what cannot be. What some node passes can be.
pub(crate) fn every_check_can_pass(passed: &BTreeSet<&str>) -> Result<(), Failed> {
    let all = checks::all();
    let missing: Vec<&str> = all
        .iter()
        .map(|check| check.name)
        .filter(|name| !passed.contains(name) && deviates(name) && !is_up_to_timing(name))
        .collect();
    match missing.is_empty() {
        true => Ok(()),
        false => Err(format!("no mended broker passes {}", missing.join(", ")).into()),
    }
}

static PROFILE: LazyLock<Profile> = LazyLock::new(|| {
    let profile = Profile::load(&format!("rabbitmq-{VERSION}"), &checks::all());
    profile.expect("a built-in profile")
});

fn deviates(check: &str) -> bool {
    PROFILE.deviation(check).is_some()
}

fn is_up_to_timing(check: &str) -> bool {
    PROFILE
        .deviation(check)
        .is_some_and(|deviation| deviation.covers("passes"))
}

/// There are enough of them, and no two have a name in common.
pub(crate) fn distinct(names: Vec<&str>, at_least: usize) -> Result<(), Failed> {
    let distinct: BTreeSet<&str> = names.iter().copied().collect();
    if distinct.len() != names.len() {
        return Err("two wrong brokers have the same name".into());
    }
    match names.len() >= at_least {
        true => Ok(()),
        false => Err(format!("{} wrong brokers, not {at_least}", names.len()).into()),
    }
}
