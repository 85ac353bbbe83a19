//! Compares a delivered or returned message with what was published.

use alloc::format;
use alloc::string::String;
use core::fmt::Debug;

use super::Queues;
use crate::basic::{Properties, Publish};
use crate::conversation::client::mistake::Mistake;
use crate::conversation::client::routes::Name;
use crate::conversation::feature::Feature;
use crate::{Content, Limits, Method, Table};

/// The part of a message that differs, and how.
type Difference = (&'static str, String);

impl Queues {
    pub(in crate::conversation::client) fn compare(
        &self,
        content: &Content<Method<'static>>,
    ) -> Result<(), Mistake> {
        let properties: Properties<'_> = content.properties();
        let id: Option<Name> = properties.message_id.clone().map(|id| id.into_owned());
        let Some((id, sent)) = id.as_ref().and_then(|id| self.messages.get_key_value(id)) else {
            return match id {
                _ if self.bodies_without_id.contains(content.body()) => Ok(()),
                Some(id) => Err(Mistake::NeverPublished(id)),
                None if self.judges(Feature::WholeMessages) => {
                    Err(Mistake::WithoutId(content.body().len()))
                }
                None => Ok(()),
            };
        };
        let changed = |(part, how): Difference| Mistake::Changed(part, id.clone(), how);
        compare_body(&sent.body, content.body()).map_err(changed)?;
        if !self.judges(Feature::WholeMessages) {
            return Ok(());
        }
        compare_method(&sent.publish, &content.method)
            .and_then(|()| compare_properties(&sent.properties, &properties))
            .and_then(|()| compare_headers(&sent.properties, &properties))
            .map_err(changed)
    }
}

/// A broker may add to a message, but must not remove or modify anything (section 3.1.1).
fn kept<T: PartialEq + Debug>(
    part: &'static str,
    sent: Option<T>,
    found: Option<T>,
) -> Result<(), Difference> {
    match (sent, found) {
        (Some(sent), None) => Err((part, format!("lacks {sent:?}"))),
        (Some(sent), Some(found)) if sent != found => {
            Err((part, format!("has {found:?} instead of {sent:?}")))
        }
        _ => Ok(()),
    }
}

fn compare_body(sent: &[u8], found: &[u8]) -> Result<(), Difference> {
    if sent == found {
        return Ok(());
    }
    let pairs = sent.iter().zip(found);
    let offset: usize = pairs.take_while(|(sent, found)| sent == found).count();
    let how: String = format!(
        "first differs at offset {offset}; {} bytes were sent, {} came",
        sent.len(),
        found.len()
    );
    Err(("body", how))
}

fn compare_method(sent: &Publish<'static>, found: &Method<'static>) -> Result<(), Difference> {
    let (exchange, routing_key): (&Name, &Name) = match found {
        Method::BasicDeliver(deliver) => (&deliver.exchange, &deliver.routing_key),
        Method::BasicGetOk(ok) => (&ok.exchange, &ok.routing_key),
        Method::BasicReturn(returned) => (&returned.exchange, &returned.routing_key),
        _ => return Ok(()),
    };
    compare_address(sent, exchange, routing_key)
}

pub(super) fn compare_address(
    sent: &Publish<'static>,
    exchange: &Name,
    routing_key: &Name,
) -> Result<(), Difference> {
    kept("exchange", Some(&sent.exchange), Some(exchange))?;
    kept("routing key", Some(&sent.routing_key), Some(routing_key))
}

fn compare_properties(sent: &Properties<'_>, found: &Properties<'_>) -> Result<(), Difference> {
    macro_rules! compare {
        ($($field:ident),*) => {
            $(kept(stringify!($field), sent.$field.as_ref(), found.$field.as_ref())?;)*
        };
    }
    compare!(content_type, content_encoding, delivery_mode, priority);
    compare!(correlation_id, reply_to, expiration, timestamp);
    compare!(user_id, app_id);
    kept("type", sent.kind.as_ref(), found.kind.as_ref())
}

fn compare_headers(sent: &Properties<'_>, found: &Properties<'_>) -> Result<(), Difference> {
    let (sent, found): (Table<'_>, Table<'_>) = (headers(sent)?, headers(found)?);
    for (key, value) in &sent {
        if !found.contains_as_map(&Table::from([(key.clone(), value.clone())]), &[]) {
            let how: String = match found.get(&key) {
                Some(other) => format!("has {other:?} in {key:?} instead of {value:?}"),
                None => format!("lacks {key:?}, which was {value:?}"),
            };
            return Err(("headers", how));
        }
    }
    Ok(())
}

fn headers<'a>(properties: &Properties<'a>) -> Result<Table<'a>, Difference> {
    let headers = properties.headers.clone().unwrap_or_default();
    headers
        .into_table(&Limits::default())
        .map_err(|error| ("headers", format!("has an invalid table: {error}")))
}
