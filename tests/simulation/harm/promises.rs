//! The worlds in which `Client` must lose nothing, whatever the plain program does.
//!
//! Without these, a client that protects nothing would pass. The sample has all of them.

use crate::playable::Playable;
use crate::words::Obstacle;
use crate::world::World;

/// Each entry has the words of some worlds. No promise holds while an obstacle keeps copies out.
const PROMISES: &[&str] = &[
    // What the protections are for.
    "quorum,ordinary,no-dlx,nothing,fresh,crash,300ms,full-access",
    "quorum,ordinary,no-dlx,all,fresh,subscription,crash,300ms",
    "quorum,ordinary,no-dlx,nothing,lost-20,subscription,crash,300ms,full-access",
    "quorum,limit-5,no-dlx,all,lost-5,subscription,crash",
    "quorum,ordinary,no-dlx,nothing,lost-20,subscription,stop,300ms,full-access",
    "quorum,ordinary,no-dlx,nothing,dead-lettered,listing,often",
    "quorum,limit-0,no-dlx,all,rejected-upstream,listing,calm",
    "quorum,ordinary,no-dlx,nothing,fresh,get,outage,full-access",
    "quorum,limit-2,no-dlx,policy,outage-4-cuts",
    // What they could easily break.
    "4.3,quorum,ttl,dlx-by-key,all,rejected-3,listing,calm",
    "4.3,quorum,bytes,no-dlx,rejected-upstream,listing",
    "classic,auto-delete,no-dlx,nothing,fresh,batches,slow-call",
    "quorum,ordinary,no-dlx,all,lost-3,batches,calm",
    "quorum,expires,no-dlx,nothing,lost-3,subscription,pause",
    "quorum,expires,no-dlx,policy,worker",
    "quorum,expires,no-dlx,policy,batches,outage-1-cut",
];

pub(crate) fn covers(world: World) -> bool {
    world.obstacle == Obstacle::Open && PROMISES.iter().any(|words| world.has_words(words))
}

#[test]
fn each_promise_has_a_world() {
    let worlds = crate::families::every_world();
    for words in PROMISES {
        assert!(worlds.iter().any(|world| world.has_words(words)), "{words}");
    }
}
