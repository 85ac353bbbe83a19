//! Functions that several examples use.
#![allow(clippy::print_stdout, reason = "printing is what it is for")]

/// Prints the version and ends the program, if its first argument is `--version`.
pub fn answer_version() {
    if std::env::args_os()
        .nth(1)
        .is_some_and(|it| it == "--version")
    {
        println!("amqp-examples {}", env!("CARGO_PKG_VERSION"));
        std::process::exit(0);
    }
}

/// Ends the program if an argument has a URL in it, as in `parked AMQP_URL=amqp://..`. An error or
/// a message would otherwise get the password.
pub fn refuse_urls() {
    let has_url = |argument: std::ffi::OsString| {
        let text = argument.to_string_lossy().to_ascii_lowercase();
        // A message id may be a URL of another kind, but has no login.
        text.split_once("://").is_some_and(|(scheme, rest)| {
            scheme.ends_with("amqp") || scheme.ends_with("amqps") || rest.contains('@')
        })
    };
    if std::env::args_os().skip(1).any(has_url) {
        eprintln!("usage: no argument is a URL, so set AMQP_URL before the name of the program");
        std::process::exit(1);
    }
}

/// Marks a step at which a test can kill the program. If the environment variable `STOP_AT` names this step, the
/// program prints the name and blocks until it is killed.
pub fn step(name: &str) {
    if std::env::var("STOP_AT").is_ok_and(|stop_at| stop_at == name) {
        // Gives the client time to send its buffered publishes and acks.
        std::thread::sleep(std::time::Duration::from_millis(200));
        println!("{name}");
        loop {
            std::thread::park();
        }
    }
}

/// Returns a hundredth of `delay` if the environment variable `SHORT_DELAYS` is set, and else all of it.
pub fn shorten_for_tests(delay: std::time::Duration) -> std::time::Duration {
    match std::env::var_os("SHORT_DELAYS") {
        Some(_) => delay / 100,
        None => delay,
    }
}

/// Returns `AMQP_URL` if it is set. Otherwise starts an in-memory broker and returns its URL. That broker runs until
/// the program ends.
///
/// # Errors
/// The in-memory broker cannot bind a TCP port.
pub async fn broker() -> std::io::Result<String> {
    if let Ok(url) = std::env::var("AMQP_URL") {
        return Ok(url);
    }
    let broker = amqp_broker::Broker::start().await?;
    let url = broker.url();
    // Dropping the broker would stop it.
    std::mem::forget(broker);
    Ok(url)
}
