//! What the nodes themselves say about their members of quorum queues.

use amqp_tests::Cluster;

/// For each node, the leader, the term and the messages that its member of each quorum queue knows of.
pub(super) async fn describe(cluster: &Cluster, vhost: &str) -> String {
    let question = format!(
        r#"[{{Name, case catch ra:member_overview({{Name, node()}}) of
                {{ok, #{{machine := Machine}} = Member, _}} -> {{
                    maps:get(leader_id, Member, no_leader), maps:get(current_term, Member),
                    maps:with([num_messages, num_checked_out, num_discard_checked_out], Machine)}};
                Error -> Error
            end}} || Queue <- rabbit_amqqueue:list(<<"{vhost}">>),
                     {{Name, _}} <- [amqqueue:get_pid(Queue)]]"#
    );
    let mut text = String::new();
    for (number, node) in cluster.nodes().iter().enumerate() {
        text += &format!("node {number}: {}\n", node.eval(&question).await);
    }
    text
}

/// The quorum queues that the stopped node `victim` has stored, but that never held an election.
/// The result is an Erlang list.
pub(super) async fn never_started(cluster: &Cluster, victim: usize) -> String {
    let question = "HasVoted = fun(Member) -> case catch ra:member_overview(Member) of \
            {ok, #{current_term := Term}, _} -> Term > 0; Other -> Other =/= {error, noproc} end end, \
        Running = rabbit_nodes:list_running(), \
        [amqqueue:get_name(Queue) || Queue <- rabbit_amqqueue:list(), \
            {Name, Leader} <- [amqqueue:get_pid(Queue)], not lists:member(Leader, Running), \
            not lists:any(HasVoted, [{Name, Node} || Node <- Running])]";
    cluster.node((victim + 1) % 3).eval(question).await
}

/// The quorum queues of which no running node knows a leader, as an Erlang list. Their members may
/// have voted for the stopped node `victim`, and got nothing from it afterwards.
pub(super) async fn leaderless(cluster: &Cluster, victim: usize) -> String {
    let question = "KnowsLeader = fun(Member) -> case catch ra:member_overview(Member) of \
            {ok, #{leader_id := {_, _}}, _} -> true; _ -> false end end, \
        [amqqueue:get_name(Queue) || Queue <- rabbit_amqqueue:list(), \
            {Name, _} <- [amqqueue:get_pid(Queue)], \
            not lists:any(KnowsLeader, [{Name, Node} || Node <- rabbit_nodes:list_running()])]";
    cluster.node((victim + 1) % 3).eval(question).await
}

/// The queues of an Erlang list that have no member outside the stopped node `victim`. They have
/// never had a majority, so they have confirmed nothing, and no election can succeed.
pub(super) async fn only_on(cluster: &Cluster, victim: usize, queues: &str) -> String {
    let question = format!(
        "[Name || Name <- {queues}, {{ok, Queue}} <- [rabbit_amqqueue:lookup(Name)], \
            {{Member, _}} <- [amqqueue:get_pid(Queue)], \
            [] =:= [Node || Node <- rabbit_nodes:list_running(), \
                is_pid(rpc:call(Node, erlang, whereis, [Member]))]]"
    );
    cluster.node((victim + 1) % 3).eval(&question).await
}

/// Calls an election in each queue of an Erlang list, on every node. The member of a killed node
/// may be a term behind the others, and then cannot win.
pub(super) async fn elect(cluster: &Cluster, queues: &str) {
    let election = "[catch ra:trigger_election({element(1, amqqueue:get_pid(Queue)), Node}) \
        || Node <- rabbit_nodes:list_running()]";
    for_each(cluster, queues, election).await;
}

/// Deletes the queues of an Erlang list.
pub(super) async fn delete(cluster: &Cluster, queues: &str) {
    let deletion = r#"rabbit_amqqueue:delete(Queue, false, false, <<"guest">>)"#;
    for_each(cluster, queues, deletion).await;
}

/// Evaluates `action` with each of the queues that still exist as `Queue`.
async fn for_each(cluster: &Cluster, queues: &str, action: &str) {
    let call =
        format!("[{action} || Name <- {queues}, {{ok, Queue}} <- [rabbit_amqqueue:lookup(Name)]]");
    cluster.node(0).eval(&call).await;
}
