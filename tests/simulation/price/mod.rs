//! What programs pay when nothing goes wrong.
//!
//! Each program of [`table`] runs from connecting to closing, in virtual time, against the broker
//! in memory as RabbitMQ 4.3. It fails if it needs more than its row allows. With `--nocapture`,
//! the test prints what each program has needed.

mod client;
mod connection;
mod row;
mod stage;
mod table;
mod wire;

#[test]
fn a_program_without_a_fault_stays_within_its_budget() {
    let mut failures = Vec::new();
    for row in table::rows() {
        let (result, price) = stage::run(row.program);
        eprintln!("{}: {price}", row.name);
        let mut complaints = row.excesses(&price);
        complaints.extend(result.err().map(|error| format!("fails: {error:#}")));
        if !complaints.is_empty() {
            failures.push(format!("{}: {}", row.name, complaints.join("; ")));
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
