//! Decides when the next result for one exchange and key may be sent. Time is an argument.
//!
//! If one queue of an exchange is full, the broker nacks a message although the other queues have
//! it. Each nack thus costs those a copy. So the window falls to one result at a nack, and grows
//! slowly as results are confirmed.

use std::time::Duration;

use tokio::time::Instant;

use crate::client::backoff::Backoff;

/// So many confirms make room for one more result. The next nack can hit the whole window, so the
/// copies stay at about this share of the results, whatever the concurrency.
const CONFIRMS_PER_PLACE: u64 = 8;

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// After this time a result is sent although a length shows no room. Somebody may have unbound that
/// queue, or raised its limit.
const TRUST_IN_LENGTH: Duration = Duration::from_secs(60);

/// What a nack of a result with this exchange and key means for the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// It would be nacked too, but leave no copy. So each confirm makes room for one more.
    OneQueue,
    Subscribers,
    /// Its headers may lead to other queues, so it takes no turn.
    ByHeaders,
}

/// How many results the queues with a known limit can take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Unknown,
    For(u64),
}

/// Counts the pauses after nacks. An answer from an earlier round tells nothing new.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Round(u64);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The result now counts as under way.
    Send(Round),
    AwaitAnswer,
    PauseUntil(Instant),
    AskForRoom,
}

pub(super) struct Window {
    reach: Reach,
    /// Before the first nack there is no limit.
    round: Round,
    /// The confirms of this round.
    confirms: u64,
    under_way: u64,
    /// Grows after a pause that has brought no confirm, and shrinks with confirms. So it settles at
    /// the time that a slow subscriber needs to make room.
    backoff: Backoff,
    confirms_since_pause: u64,
    resume_at: Instant,
    room: Room,
    last_sent: Instant,
}

impl Window {
    pub(super) fn new(reach: Reach, now: Instant) -> Self {
        Window {
            reach,
            round: Round::default(),
            confirms: 0,
            under_way: 0,
            backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE),
            confirms_since_pause: 0,
            resume_at: now,
            room: Room::Unknown,
            last_sent: now,
        }
    }

    pub(super) fn next(&mut self, now: Instant) -> Next {
        let gained = match self.reach {
            _ if self.round == Round::default() => {
                self.under_way += 1;
                return Next::Send(self.round);
            }
            Reach::OneQueue => self.confirms,
            Reach::Subscribers | Reach::ByHeaders => self.confirms / CONFIRMS_PER_PLACE,
        };
        if self.under_way > gained {
            return Next::AwaitAnswer;
        }
        if now < self.resume_at {
            return Next::PauseUntil(self.resume_at);
        }
        self.room = match self.room {
            Room::For(0) if self.under_way > 0 => return Next::AwaitAnswer,
            Room::For(0) if now < self.last_sent + TRUST_IN_LENGTH => return Next::AskForRoom,
            Room::For(0) | Room::Unknown => Room::Unknown,
            Room::For(results) => Room::For(results - 1),
        };
        self.under_way += 1;
        self.last_sent = now;
        Next::Send(self.round)
    }

    /// Follows [`Next::AskForRoom`].
    pub(super) fn found_room(&mut self, room: Room, now: Instant) {
        self.room = room;
        if room == Room::For(0) {
            self.pause(now);
        }
    }

    pub(super) fn confirmed(&mut self, round: Round) {
        if round == self.round {
            if self.confirms_since_pause.is_multiple_of(CONFIRMS_PER_PLACE) {
                self.backoff.shrink();
            }
            self.confirms += 1;
            self.confirms_since_pause += 1;
        }
    }

    pub(super) fn nacked(&mut self, round: Round, now: Instant) {
        let is_news = round == self.round || self.round == Round::default();
        if is_news && self.reach != Reach::ByHeaders {
            self.round.0 += 1;
            self.confirms = 0;
            self.pause(now);
            self.room = Room::For(0);
            self.last_sent = now;
        }
    }

    /// Lifts the limit.
    pub(super) fn open(&mut self) {
        self.round = Round::default();
    }

    /// Follows each [`Next::Send`], whatever has become of the result.
    pub(super) fn ended(&mut self) {
        self.under_way -= 1;
    }

    fn pause(&mut self, now: Instant) {
        self.resume_at = match std::mem::take(&mut self.confirms_since_pause) {
            0 => now + self.backoff.next(),
            _ => now + self.backoff.again(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a window that has had a burst of nacks and their pause, and the time.
    fn after_nacks(room: Room) -> (Window, Instant) {
        let now = Instant::now();
        let mut window = Window::new(Reach::Subscribers, now);
        (0..1000).for_each(|_| window.nacked(Round::default(), now));
        let now = now + FIRST_PAUSE;
        assert_eq!(window.next(now), Next::AskForRoom);
        window.found_room(room, now);
        (window, now)
    }

    /// Sends as many results as the window allows, and confirms them.
    fn round_trip(window: &mut Window, now: Instant) -> usize {
        let mut sent = Vec::new();
        while let Next::Send(round) = window.next(now) {
            sent.push(round);
        }
        for round in &sent {
            window.confirmed(*round);
            window.ended();
        }
        sent.len()
    }

    #[test]
    fn the_window_grows_by_an_eighth_of_the_confirms() {
        let (mut window, now) = after_nacks(Room::Unknown);
        let sizes = [(); 15].map(|()| round_trip(&mut window, now));
        assert_eq!(sizes, [1, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 2, 3, 3, 3]);
        assert!((0..60).any(|_| round_trip(&mut window, now) >= 1000));
    }

    #[test]
    fn no_more_results_are_sent_than_have_room() {
        let (mut window, now) = after_nacks(Room::For(20));
        let sent: usize = (0..30).map(|_| round_trip(&mut window, now)).sum();
        assert_eq!((sent, window.next(now)), (20, Next::AskForRoom));
    }

    #[test]
    fn a_length_holds_results_back_for_a_minute() {
        let (mut window, now) = after_nacks(Room::For(0));
        let after = |seconds| now + Duration::from_secs(seconds);
        assert_eq!(window.next(after(59)), Next::AskForRoom);
        assert_eq!(
            [60, 60].map(|at| round_trip(&mut window, after(at))),
            [1, 1]
        );
    }
}
