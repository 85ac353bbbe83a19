use amqp_codec::ShortStr;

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
pub(super) fn unique_name(prefix: &str) -> Name {
    let name = format!("{prefix}{:032x}", fastrand::u128(..));
    Name::try_from(name).unwrap_or_default()
}
