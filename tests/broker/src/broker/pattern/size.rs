//! Measures a parsed pattern, for the estimates of memory and work.

use fancy_regex::{Assertion, Expr};

/// The size of a pattern with its counted repetitions written out.
pub(super) fn elements(expr: &Expr) -> u64 {
    match expr {
        Expr::Repeat { child, lo, hi, .. } => {
            let copies = if *hi == usize::MAX { lo } else { hi };
            elements(child)
                .saturating_mul(*copies.max(&1) as u64)
                .saturating_add(1)
        }
        _ => expr
            .children_iter()
            .map(elements)
            .fold(1, u64::saturating_add),
    }
}

/// The elements that a match reaches at only one position of the name, such as the letters of
/// `^(orders|billing)`.
pub(super) fn anchored_elements(expr: &Expr) -> u64 {
    count_anchored(expr, &mut false)
}

/// `is_anchored` says whether `expr` begins at a known position, and afterwards whether it ends at one.
fn count_anchored(expr: &Expr, is_anchored: &mut bool) -> u64 {
    let own = u64::from(*is_anchored);
    match expr {
        Expr::Assertion(Assertion::StartText) => {
            *is_anchored = true;
            own
        }
        Expr::Concat(parts) => {
            let counts = parts.iter().map(|part| count_anchored(part, is_anchored));
            own + counts.sum::<u64>()
        }
        Expr::Alt(parts) => {
            let was_anchored = std::mem::take(is_anchored);
            let count = |part| count_anchored(part, &mut { was_anchored });
            own + parts.iter().map(count).sum::<u64>()
        }
        _ => {
            *is_anchored &= expr.is_leaf_node();
            own
        }
    }
}
