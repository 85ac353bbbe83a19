//! What the builders share: setters for arguments, and the record of an invalid value.

use std::time::Duration;

use amqp_codec::{ShortStr, Table, TooLong, Value};

use crate::error::UsageError;
use crate::message::MAX_TTL;
use crate::names::{owned, short};

/// Defines the argument setters of a builder. The builder must have the fields `method` and `first_error`.
macro_rules! argument_setters {
    () => {
        /// Sets an argument. Replaces an earlier argument with the same name.
        pub fn argument<'a, 'v>(
            mut self,
            name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
            value: impl Into<amqp_codec::Value<'v>>,
        ) -> Self {
            self.first_error
                .set(&mut self.method.arguments, name, value);
            self
        }

        /// Replaces all arguments.
        pub fn arguments(mut self, arguments: amqp_codec::Table<'static>) -> Self {
            self.method.arguments = arguments;
            self
        }
    };
}
pub(crate) use argument_setters;

/// Implements `PartialEq` for a builder with arguments, given its fields other than `method`.
macro_rules! partial_eq {
    ($builder:ident: $($field:ident),+) => {
        /// The arguments are compared [as a map](amqp_codec::Table::eq_as_map), in any order.
        impl PartialEq for $builder {
            fn eq(&self, other: &Self) -> bool {
                let $builder { mut method, $($field),+ } = self.clone();
                let arguments: amqp_codec::Table<'_> =
                    std::mem::replace(&mut method.arguments, other.method.arguments.clone());
                arguments.eq_as_map(&other.method.arguments)
                    && method == other.method
                    $(&& $field == other.$field)+
            }
        }
    };
}
pub(super) use partial_eq;

/// The error for the first invalid value that a builder was given. The call that uses the builder returns this error.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct FirstError(Option<Box<UsageError>>);

impl FirstError {
    /// Converts a name to a `ShortStr`. If the name is too long, records an error and returns a placeholder.
    pub(crate) fn name<'a>(
        &mut self,
        field: &'static str,
        name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
    ) -> ShortStr<'static> {
        owned(field, name, &mut self.0)
    }

    /// Sets an argument, replacing any argument with the same name. Records an error if the argument is invalid.
    pub(crate) fn set<'a, 'v>(
        &mut self,
        arguments: &mut Table<'static>,
        name: impl TryInto<ShortStr<'a>, Error: Into<TooLong>>,
        value: impl Into<Value<'v>>,
    ) {
        let set = short("argument name", name)
            .and_then(|name| Ok(arguments.insert(name.into_owned(), value)?));
        if let Err(error) = set {
            self.record(error);
        }
    }

    /// Sets an argument, or records an error if `value` is `None`. Callers pass `None` for a value that brokers would
    /// refuse.
    pub(crate) fn set_checked<'v>(
        &mut self,
        arguments: &mut Table<'static>,
        name: ShortStr<'static>,
        value: Option<impl Into<Value<'v>>>,
    ) {
        match value {
            Some(value) => self.set(arguments, name, value),
            None => self.record(UsageError::InvalidArgument(name)),
        }
    }

    fn record(&mut self, error: UsageError) {
        self.0.get_or_insert_with(|| Box::new(error));
    }

    /// Fails if the builder was given an invalid value.
    pub(crate) fn check(&self) -> Result<(), UsageError> {
        match &self.0 {
            Some(error) => Err((**error).clone()),
            None => Ok(()),
        }
    }
}

/// Returns the duration in whole milliseconds, or `None` if it is longer than brokers accept.
pub(super) fn millis(duration: Duration) -> Option<i64> {
    let millis: Option<i64> = duration.as_millis().try_into().ok();
    millis.filter(|_| duration <= MAX_TTL)
}

/// Converts a count, size or offset to the signed integer used on the wire. Returns `None` if the value is too large.
pub(super) fn length(length: u64) -> Option<i64> {
    i64::try_from(length).ok()
}
