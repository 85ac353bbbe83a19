//! Gives each user its own queues and exchanges, by the prefix `USER.` in their names and keys.

use amqp_codec::server::{Login, Message};
use amqp_codec::{Method, ReplyCode, ShortStr, Table};

use crate::{Args, Refusal};

pub(crate) type Name = ShortStr<'static>;
const TOO_LONG: Refusal = (ReplyCode::PRECONDITION_FAILED, "a name is too long");

#[derive(Default)]
pub(crate) struct Names(String);

impl Names {
    pub(crate) fn log_in(&mut self, args: &Args, login: &Login) -> bool {
        let Some((user, password)) = login.user_and_password() else {
            return false;
        };
        if !args.shared_names {
            self.0 = format!("{user}.");
        }
        password == args.password && user != "amq" && !user.contains('.')
    }

    /// An empty name stands for the default exchange, or asks the broker for a name.
    pub(crate) fn add(&self, name: &ShortStr) -> Result<Name, Refusal> {
        match name.is_empty() {
            true => Ok(Name::EMPTY),
            false => self.add_to_key(name.as_bytes()),
        }
    }

    /// Keys get the prefix too, because a queue's name is a key, which a dead letter keeps.
    fn add_to_key(&self, key: &[u8]) -> Result<Name, Refusal> {
        let prefix = if key.starts_with(b"amq.") {
            ""
        } else {
            &self.0
        };
        Name::try_from([prefix.as_bytes(), key].concat()).or(Err(TOO_LONG))
    }

    pub(crate) fn strip(&self, name: &ShortStr) -> Name {
        let rest = name.as_bytes().strip_prefix(self.0.as_bytes());
        let rest = rest.and_then(|rest| ShortStr::try_from(rest).ok());
        rest.unwrap_or(name.as_borrowed()).into_owned()
    }

    pub(crate) fn add_to_request(&self, method: &mut Method<'static>) -> Result<(), Refusal> {
        if let Some(name) = method.queue_mut() {
            *name = self.add(name)?;
        }
        for name in method.exchanges_mut() {
            *name = self.add(name)?;
        }
        let key = match method {
            Method::QueueDeclare(it) => return self.add_to_arguments(&mut it.arguments),
            Method::ExchangeDeclare(it) => return self.add_to_arguments(&mut it.arguments),
            Method::QueueBind(it) => &mut it.routing_key,
            Method::QueueUnbind(it) => &mut it.routing_key,
            Method::ExchangeBind(it) => &mut it.routing_key,
            Method::ExchangeUnbind(it) => &mut it.routing_key,
            _ => return Ok(()),
        };
        *key = self.add_to_key(key.as_bytes())?;
        Ok(())
    }

    fn add_to_arguments(&self, arguments: &mut Table<'static>) -> Result<(), Refusal> {
        for key in [
            "alternate-exchange",
            "x-dead-letter-exchange",
            "x-dead-letter-routing-key",
        ] {
            let is_named = |name: &&[u8]| !name.is_empty() || key.ends_with("key");
            if let Some(name) = arguments.get_bytes(key).filter(is_named) {
                let name = self.add_to_key(name)?;
                arguments.insert(key, name).or(Err(TOO_LONG))?;
            }
        }
        Ok(())
    }

    pub(crate) fn add_to_message(&self, message: &mut Message) -> Result<(), Refusal> {
        if !self.0.is_empty() {
            let headers = message.headers();
            if headers.contains_key("CC") || headers.contains_key("BCC") {
                return Err((ReplyCode::PRECONDITION_FAILED, "CC and BCC are refused"));
            }
            let key = self.add_to_key(message.routing_key().as_bytes())?;
            *message = message.with_route(&self.add(&message.exchange())?, &key);
        }
        Ok(())
    }

    pub(crate) fn strip_from_message(&self, message: Message) -> Message {
        if self.0.is_empty() {
            return message;
        }
        let key = self.strip(&message.routing_key());
        message.with_route(&self.strip(&message.exchange()), &key)
    }
}
