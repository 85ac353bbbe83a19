//! Who the client is, and which virtual host it may enter.

use std::sync::Arc;

use amqp_codec::ReplyCode;
use amqp_codec::server::{ChannelId, Login};

use super::super::faults::ConnectFault;
use super::super::host::Client;
use super::super::passwords::{Secret, Validity};
use super::super::refusal::Refusal;
use super::super::sync::lock;
use super::Session;

impl Session {
    pub(super) fn login(&mut self, login: &Login) {
        let name = login.client_properties.get_str("connection_name");
        let name = name.unwrap_or(&self.user).to_owned();
        let fault = self
            .broker
            .faults
            .connect
            .pick(|filter| filter.connection.as_ref().is_none_or(|it| *it == name));
        let _ = self.link.name.set(name);
        self.news.extend(
            fault
                .iter()
                .map(|(fault, _)| format!("a fault strikes the login: {fault:?}")),
        );
        match fault.map(|(fault, _)| fault) {
            Some(ConnectFault::Refuse(reason)) => {
                return self.link.protocol().refuse_login(&reason);
            }
            Some(ConnectFault::CutAfter(bytes)) => self.link.wire().cut_after = Some(bytes),
            Some(ConnectFault::CutAt(method)) => self.link.wire().cut_at = Some(method),
            Some(ConnectFault::Silence) => {
                let mut wire = self.link.wire();
                (wire.reads_nothing, wire.writes_nothing) = (true, true);
            }
            None => {}
        }
        if login.mechanism == "ANONYMOUS" {
            // Like RabbitMQ by default.
            "guest".clone_into(&mut self.user);
            return self.link.protocol().accept_login();
        }
        let Some((user, password)) = login.user_and_password() else {
            // RabbitMQ sends no error for malformed data either.
            return self.link.wire().cut_when_written = true;
        };
        let secret = Secret::new(&user, &password);
        let is_valid = match self.broker.validity(&secret) {
            None => self.broker.users.accepts(&user, &password),
            Some(validity) => validity == Validity::Valid,
        };
        if !is_valid {
            let reason = format!(
                "Login was refused using authentication mechanism {}. For details see the broker logfile.",
                login.mechanism
            );
            return self.link.protocol().refuse_login(&reason);
        }
        self.user = user;
        self.link.protocol().accept_login();
        self.show(secret);
    }

    fn show(&self, secret: Secret) {
        *lock(&self.link.secret) = Some(secret);
        self.broker.check_secret(&self.link);
    }

    /// Takes any secret that has not expired.
    pub(super) fn update_secret(&self, password: &str) -> Result<(), Refusal> {
        let secret = Secret::new(&self.user, password);
        if self.broker.validity(&secret) == Some(Validity::Expired) {
            let text = "New secret was refused by one of the backends";
            return Err(Refusal::new(ReplyCode::NOT_ALLOWED, text));
        }
        self.show(secret);
        Ok(())
    }

    pub(super) fn open(&mut self, name: &str) {
        let user = &self.user;
        let Some(host) = self.broker.hosts.get(name) else {
            return self.refuse(ChannelId::CONNECTION, &Refusal::no_host(name));
        };
        let Some(access) = self.broker.users.enter(user, name) else {
            let text = format!("access to vhost '{name}' refused for user '{user}'");
            let refusal = Refusal::new(ReplyCode::NOT_ALLOWED, text);
            return self.refuse(ChannelId::CONNECTION, &refusal);
        };
        let _ = self.link.host.set(Arc::downgrade(host));
        let client: Client = Client {
            default_exchange: self.broker.version.rules().default_exchange,
            ..Client::new(self.link.id, access)
        };
        self.place = Some((Arc::clone(host), client));
        self.news.push(format!(
            "the user '{user}' has opened the virtual host '{name}'"
        ));
        self.link.protocol().accept_open();
    }
}
