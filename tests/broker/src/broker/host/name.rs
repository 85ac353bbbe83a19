use amqp_codec::{ShortStr, Value};

use super::super::refusal::Refusal;
use super::value::shown;

/// The longest `x-name-prefix`, in bytes.
const PREFIX_MAX: usize = 64;

/// The name of an exchange or queue, or a routing key.
pub(super) type Name = ShortStr<'static>;

/// The name without line breaks, which RabbitMQ removes.
pub(crate) fn cleaned(name: &ShortStr<'_>) -> Name {
    let is_break = |byte: &u8| matches!(byte, b'\r' | b'\n');
    if !name.as_bytes().iter().any(is_break) {
        return name.clone().into_owned();
    }
    let rest: Vec<u8> = name
        .as_bytes()
        .iter()
        .copied()
        .filter(|byte| !is_break(byte))
        .collect();
    Name::try_from(rest).unwrap_or_default()
}

/// A name that no other has.
pub(super) fn unique_name(prefix: impl AsRef<[u8]>) -> Name {
    let random = format!("{:032x}", fastrand::u128(..));
    Name::try_from([prefix.as_ref(), random.as_bytes()].concat()).unwrap_or_default()
}

/// A name for a server-named queue with this value of `x-name-prefix`.
pub(super) fn queue_name(prefix: Option<Value<'_>>) -> Result<Name, Refusal> {
    match &prefix {
        Some(value @ Value::LongStr(text)) if text.len() > PREFIX_MAX => {
            let text = shown(value).replace(['\r', '\n'], "");
            Err(Refusal::precondition(format!(
                "Queue name prefix '{text}' exceeds the {PREFIX_MAX}-byte limit"
            )))
        }
        Some(Value::LongStr(text)) if !text.is_empty() => {
            Ok(cleaned(&unique_name([text.as_bytes(), b"-"].concat())))
        }
        _ => Ok(unique_name("amq.gen-")),
    }
}
