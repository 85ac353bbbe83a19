//! How we compare with the best peer in one work.

use serde::Serialize;

use super::results::{OUR_BARE_LOOP, Row};
use super::spread::Spread;

/// How often chance alone may put one of two equal programs ahead.
const SIGNIFICANCE: f64 = 0.05;

/// The time that is compared.
#[derive(Debug, Clone, Copy)]
pub(super) enum Time {
    Cpu,
    Elapsed,
}

/// Our lead over one peer. Times are in microseconds for each message.
pub(super) struct Lead<'a> {
    pub(super) ours: &'a Row,
    pub(super) peer: &'a Row,
    pub(super) our_time: Spread,
    pub(super) peer_time: Spread,
    /// The peer's time divided by ours, round by round.
    pub(super) ratio: Spread,
}

impl Time {
    /// The smallest lead in the rows of one work, over the peers that finished most of the rounds.
    pub(super) fn lead(self, rows: &[Row]) -> Option<Lead<'_>> {
        let ours: &Row = rows.iter().find(|row| row.is_ours())?;
        self.smallest_lead(ours, rows, |peer| match self {
            Time::Cpu => peer.cpu_ratio,
            Time::Elapsed => peer.rate_ratio,
        })
    }

    fn smallest_lead<'a>(
        self,
        ours: &'a Row,
        rows: &'a [Row],
        ratio: impl Fn(&Row) -> Option<Spread>,
    ) -> Option<Lead<'a>> {
        rows.iter()
            .filter(|row| row.is_peer() && row.finished_most_rounds())
            .filter_map(|peer| {
                Some(Lead {
                    ours,
                    peer,
                    our_time: self.microseconds(ours)?,
                    peer_time: self.microseconds(peer)?,
                    ratio: ratio(peer)?,
                })
            })
            .min_by(|one, other| one.ratio.median.total_cmp(&other.ratio.median))
    }

    fn microseconds(self, row: &Row) -> Option<Spread> {
        Some(match self {
            Time::Cpu => row.cpu_ns?.times(1e-3),
            Time::Elapsed => row.rate?.inverse().times(1e6),
        })
    }
}

/// The smallest lead in CPU time of our loop with `without_message`, in the rows of one work.
pub(super) fn of_bare_loop(rows: &[Row]) -> Option<Lead<'_>> {
    let ours = rows.iter().find(|row| row.client == OUR_BARE_LOOP)?;
    Time::Cpu.smallest_lead(ours, rows, |peer| {
        let rounds = peer.cpu_ns_by_round.iter().zip(&ours.cpu_ns_by_round);
        Spread::of(rounds.filter_map(|(&theirs, &ours)| Some(theirs? / ours?)))
    })
}

/// Where we stand against another program, by a sign test on the rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Standing {
    /// We won more rounds than chance explains.
    Ahead,
    /// Neither did.
    Level,
    /// The other program did.
    Behind,
}

impl Standing {
    /// We win the rounds in which `above` is greater. `None` if there are too few rounds to tell.
    pub(super) fn of_pairs(above: &[f64], below: &[f64]) -> Option<Standing> {
        let needed: usize = wins_needed(above.len())?;
        let rounds = || above.iter().zip(below);
        if rounds().filter(|(above, below)| above > below).count() >= needed {
            Some(Standing::Ahead)
        } else if rounds().filter(|(above, below)| above < below).count() >= needed {
            Some(Standing::Behind)
        } else {
            Some(Standing::Level)
        }
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Standing::Ahead => "ahead",
            Standing::Level => "level",
            Standing::Behind => "behind",
        }
    }
}

/// The fewest wins that a fair coin reaches with a probability of at most [`SIGNIFICANCE`].
pub(super) fn wins_needed(rounds: usize) -> Option<usize> {
    // The probability of exactly so many wins, as a logarithm because it can be tiny.
    let mut log_exactly: f64 = -(rounds as f64);
    let mut at_least: f64 = 0.0;
    let mut needed: Option<usize> = None;
    for wins in (1..=rounds).rev() {
        at_least += log_exactly.exp2();
        if at_least > SIGNIFICANCE {
            break;
        }
        needed = Some(wins);
        log_exactly += (wins as f64 / (rounds - wins + 1) as f64).log2();
    }
    needed
}

#[cfg(test)]
mod tests {
    use super::super::results::{OURS, SOCKET};
    use super::*;

    #[test]
    fn a_standing_follows_the_sign_test() {
        let needed = [4, 5, 11, 20, 100].map(wins_needed);
        assert_eq!(needed, [None, Some(5), Some(9), Some(15), Some(59)]);
        for (wins, word) in [(9, "ahead"), (8, "level"), (3, "level"), (2, "behind")] {
            let mut peer = [0.5; 11];
            peer[..wins].fill(2.0);
            assert_eq!(Standing::of_pairs(&peer, &[1.0; 11]).unwrap().word(), word);
        }
    }

    #[test]
    fn the_bare_loop_is_compared_in_the_rounds_that_a_peer_has_finished() {
        let times = [
            (OURS, [Some(1.0); 3]),
            (OUR_BARE_LOOP, [Some(1.0), Some(2.0), Some(4.0)]),
            ("peer", [None, Some(4.0), Some(12.0)]),
        ];
        let rows = times.map(|(client, rounds)| Row {
            client: client.into(),
            cpu_ns: Spread::of(rounds.into_iter().flatten()),
            cpu_ns_by_round: rounds.into(),
            finished: 2,
            ..Row::default()
        });
        let lead = of_bare_loop(&rows).unwrap();
        assert_eq!(lead.ratio.to_string(), "2.50 (2.00 to 3.00)");
    }

    #[test]
    fn the_best_peer_is_the_fastest_that_has_finished_most_rounds() {
        let rates = [
            (OURS, 24e3, 3),
            ("slow", 10e3, 3),
            ("fast", 20e3, 2),
            ("stalling", 30e3, 1),
            (SOCKET, 50e3, 3),
        ];
        let rows = rates.map(|(client, rate, finished)| Row {
            client: client.into(),
            rate: Spread::of([rate]),
            rate_ratio: Spread::of([24e3 / rate]),
            finished,
            unfinished: vec![String::new(); 3 - finished],
            ..Row::default()
        });
        let lead = Time::Elapsed.lead(&rows).unwrap();
        assert_eq!((&*lead.peer.client, lead.ratio.median), ("fast", 1.2));
        assert_eq!(lead.peer_time.to_string(), "50.0 (50.0 to 50.0)");
    }
}
