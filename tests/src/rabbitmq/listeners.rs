//! Checks that no other machine can reach a node of a cluster.

use std::fs;
use std::path::Path;

use super::Broker;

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
        assert!(!has_epmd(self.directory()), "the node has started epmd");
    }
}

/// epmd leaves its parent, but keeps its environment.
fn has_epmd(home: &Path) -> bool {
    let variable: String = format!("HOME={}\0", home.display());
    fs::read_dir("/proc").unwrap().flatten().any(|process| {
        let read = |file: &str| fs::read_to_string(process.path().join(file)).unwrap_or_default();
        read("cmdline").contains("/epmd") && read("environ").contains(&variable)
    })
}
