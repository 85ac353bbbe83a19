//! Gives each user its own queues and exchanges, by the prefix `USER.` in their names.

use amqp_codec::server::{Login, Message};
use amqp_codec::{Method, ReplyCode, ShortStr};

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

    pub(crate) fn add(&self, name: &ShortStr) -> Result<Name, Refusal> {
        let name = name.as_bytes();
        let is_shared = name.is_empty() || name.starts_with(b"amq.");
        let prefix = if is_shared { "" } else { &self.0 };
        Name::try_from([prefix.as_bytes(), name].concat()).or(Err(TOO_LONG))
    }

    pub(crate) fn strip(&self, name: &ShortStr) -> Result<Name, Refusal> {
        let name = name.as_bytes();
        let rest = name.strip_prefix(self.0.as_bytes()).unwrap_or(name);
        Name::try_from(rest.to_vec()).or(Err(TOO_LONG))
    }

    pub(crate) fn add_to_request(&self, method: &mut Method<'static>) -> Result<(), Refusal> {
        if let Some(name) = method.queue_mut() {
            *name = self.add(name)?;
        }
        for name in method.exchanges_mut() {
            *name = self.add(name)?;
        }
        let (arguments, key) = match method {
            Method::ExchangeDeclare(it) => (&mut it.arguments, "alternate-exchange"),
            Method::QueueDeclare(it) => match it.arguments.get_str("x-dead-letter-exchange") {
                Some("") => (&mut it.arguments, "x-dead-letter-routing-key"),
                _ => (&mut it.arguments, "x-dead-letter-exchange"),
            },
            _ => return Ok(()),
        };
        let name = arguments.get_bytes(key).map(ShortStr::try_from);
        if let Some(Ok(name)) = name {
            let name = self.add(&name)?;
            arguments.insert(key, name).or(Err(TOO_LONG))?;
        }
        Ok(())
    }

    /// With the default exchange, the routing key is the name of a queue.
    pub(crate) fn rename(
        &self,
        message: &mut Message,
        change: fn(&Self, &ShortStr) -> Result<Name, Refusal>,
    ) -> Result<(), Refusal> {
        let (exchange, key) = (message.exchange(), message.routing_key());
        *message = match exchange.is_empty() {
            _ if self.0.is_empty() => return Ok(()),
            true => message.with_route(&exchange, &change(self, &key)?),
            false => message.with_route(&change(self, &exchange)?, &key),
        };
        Ok(())
    }
}
