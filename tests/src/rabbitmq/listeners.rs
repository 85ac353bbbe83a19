//! Checks that no other machine can reach a node.

use std::collections::HashMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use super::{Broker, Inner};

/// Asks the system for the address and the interface of each socket. A replica of a stream listens
/// only until its leader has connected, so a listener without an address stands in for it.
///
/// Each start of a replica calls `inet:gethostname`, which opens a UDP socket for an instant. That
/// socket is left out: either its owner is still in the call, or it is closed and has no address.
const EXPOSED: &str = r#"
    {ok, StandIn} = gen_tcp:listen(0, []),
    Exposed = [{Address, Port} ||
        Socket <- erlang:ports(),
        {name, Driver} <- [erlang:port_info(Socket, name)],
        lists:suffix("_inet", Driver),
        {connected, Owner} <- [erlang:port_info(Socket, connected)],
        {_, Calls} <- [erlang:process_info(Owner, current_stacktrace)],
        Asking <- [[Call || {inet, Call, _, _} <- Calls, lists:member(Call, [gethostname, do_gethostname])]],
        Driver =/= "udp_inet" orelse Asking =:= [],
        {ok, {Address, Port}} <- [inet:sockname(Socket)],
        element(1, Address) =/= 127,
        {ok, Status} <- [prim_inet:getstatus(Socket)],
        Driver =/= "tcp_inet" orelse lists:member(listen, Status),
        {ok, Device} <- [inet:getopts(Socket, [bind_to_device])],
        Device =/= [{bind_to_device, <<"lo">>}]],
    gen_tcp:close(StandIn),
    Exposed"#;

impl Broker {
    pub(super) async fn assert_on_loopback(&self) {
        let exposed: String = self.eval(EXPOSED).await;
        assert_eq!(exposed, "[]", "the node listens on other interfaces");
    }
}

impl Inner {
    /// Each epmd of the node, and each TCP listener beyond loopback. This asks the system, so the
    /// node may be frozen.
    pub(super) fn exposed(&self) -> Vec<String> {
        // `/proc` does not show that the listeners in a cluster are bound to the interface `lo`.
        let listeners = match self.ports.host {
            Ipv4Addr::LOCALHOST => listeners_beyond_loopback(),
            _ => HashMap::new(),
        };

        let mut exposed = Vec::new();
        for process in processes(&self.directory) {
            if read(&process.join("cmdline")).contains("/epmd") {
                exposed.push(format!("epmd, as {}", process.display()));
            }
            let files = fs::read_dir(process.join("fd")).into_iter().flatten();
            let targets = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
            exposed.extend(targets.filter_map(|target| listeners.get(&target).cloned()));
        }
        exposed
    }
}

/// The node and what it has started, as directories in `/proc`. epmd leaves its parent, but keeps
/// its environment.
fn processes(home: &Path) -> impl Iterator<Item = PathBuf> {
    let variable = format!("HOME={}\0", home.display());
    let all = fs::read_dir("/proc").into_iter().flatten().flatten();
    all.map(|process| process.path())
        .filter(move |process| read(&process.join("environ")).contains(&variable))
}

/// Those of all processes, by the name that a link in `/proc/PID/fd` has for the socket.
fn listeners_beyond_loopback() -> HashMap<PathBuf, String> {
    const LISTENING: &str = "0A";

    let tables = read(Path::new("/proc/net/tcp")) + &read(Path::new("/proc/net/tcp6"));
    let listener = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, LISTENING, _, _, _, _, _, inode, ..] = fields[..] else {
            return None;
        };
        let (host, port) = local.split_once(':')?;
        // An IPv4 address is one number in the machine's byte order. No node has a use for IPv6.
        if u32::from_str_radix(host, 16).is_ok_and(|host| host.to_ne_bytes()[0] == 127) {
            return None;
        }

        let port = u16::from_str_radix(port, 16).ok()?;
        let socket = PathBuf::from(format!("socket:[{inode}]"));
        Some((socket, format!("port {port} beyond loopback")))
    };
    tables.lines().filter_map(listener).collect()
}

/// The text of a file in `/proc`. A process that has just ended has none.
fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
