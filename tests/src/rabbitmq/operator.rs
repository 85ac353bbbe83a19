//! What an operator does to a node.

use rand::distr::{Alphanumeric, SampleString as _};

use super::Broker;

/// A virtual host on a shared node, for one test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vhost {
    /// Its name. It needs no percent-encoding.
    pub name: String,
    /// The URI of the user guest, `amqp://guest:guest@127.0.0.1:port/name`.
    pub uri: String,
}

impl Broker {
    /// Adds a virtual host on which guest may do everything. Its new name begins with `purpose`.
    ///
    /// # Panics
    /// The node refuses, or `purpose` has other characters than letters, digits and hyphens.
    pub async fn vhost(&self, purpose: &str) -> Vhost {
        assert!(
            purpose
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-'),
            "{purpose} would need encoding"
        );
        // Not a counter, because other processes use the node too.
        let name = format!(
            "{purpose}-{}",
            Alphanumeric.sample_string(&mut rand::rng(), 8)
        );
        self.eval(&format!(
            "ok = rabbit_vhost:add(<<\"{name}\">>, <<\"harness\">>), \
             ok = rabbit_auth_backend_internal:set_permissions(<<\"guest\">>, <<\"{name}\">>, <<\".*\">>, <<\".*\">>, \
             <<\".*\">>, <<\"harness\">>)"
        ))
        .await;
        Vhost {
            uri: self.uri_of(&name),
            name,
        }
    }

    /// Writes all declarations to the disk. Without this call, a node that is [killed](Broker::kill) within seconds
    /// after a declaration loses it, with the messages in the queue.
    ///
    /// # Panics
    /// The node does not answer.
    pub async fn sync(&self) {
        // A node that keeps its metadata in Khepri writes declarations before it answers them.
        self.eval("case whereis(mnesia_sup) of undefined -> ok; _ -> mnesia:sync_log() end")
            .await;
        // Ra lists its members there. A node that forgets its stream coordinator reads no stream.
        self.eval("[dets:sync(Table) || Table <- dets:all()]").await;
    }

    /// Does what a check of the conformance suite asks of an operator.
    ///
    /// # Errors
    /// `what` is unknown.
    pub async fn operate(self, what: String, vhost: String) -> Result<(), String> {
        match what.as_str() {
            "raise-alarm" => self.raise_alarm().await,
            "clear-alarm" => self.clear_alarm().await,
            "close-connections" => {
                self.close_connections(&vhost, "closed by the operator")
                    .await
            }
            _ => return Err(format!("what is {what}?")),
        }
        Ok(())
    }

    /// Raises the memory alarm, so that the node blocks connections that publish. When this returns, all of them have
    /// been told.
    ///
    /// # Panics
    /// The node does not answer.
    pub async fn raise_alarm(&self) {
        // The process that carries out the first call also answers the second one.
        self.eval(
            "rabbit_alarm:set_alarm({{resource_limit, memory, node()}, []}), rabbit_alarm:get_alarms()",
        )
        .await;
    }

    /// Clears the memory alarm.
    ///
    /// # Panics
    /// The node does not answer.
    pub async fn clear_alarm(&self) {
        self.eval(
            "rabbit_alarm:clear_alarm({resource_limit, memory, node()}), rabbit_alarm:get_alarms()",
        )
        .await;
    }

    /// Closes every connection of a vhost like an operator: connection.close with 320 and this text (ASCII without
    /// quotes and backslashes).
    ///
    /// # Panics
    /// The node does not answer.
    pub async fn close_connections(&self, vhost: &str, reason: &str) {
        self.eval(&format!(
            "[rabbit_networking:close_connection(Pid, \"{reason}\") || \
             [{{pid, Pid}}, {{vhost, <<\"{vhost}\">>}}] <- rabbit_networking:connection_info_all([pid, vhost])]"
        ))
        .await;
    }
}
