//! What must not compile: mixing the modes of a channel, and what a broker answers by ending the connection.
//!
//! Each program in `cases/` must get the errors in its `.stderr` file. If a new compiler words them differently, run the
//! test with `TRYBUILD=overwrite`, and check that each line with a comment still gets the error that the comment names.

use std::fs;

mod futures;
mod right;

#[test]
fn misuse_does_not_compile() {
    // A case that must pass would make trybuild build the dependencies, instead of checking them.
    trybuild::TestCases::new().compile_fail("cases/*.rs");
    let cases = fs::read_dir("cases").expect("the cases are there");
    assert_eq!(cases.count(), 2 * 8, "programs and their errors");
}
