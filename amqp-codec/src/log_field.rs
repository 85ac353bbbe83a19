//! One field of a log line, as ` name=value`.

use core::fmt;

use crate::{Limits, RawTable};

pub(crate) fn field(f: &mut fmt::Formatter<'_>, name: &str, value: &dyn fmt::Debug) -> fmt::Result {
    // `write!` does not pass on the flag `#`, which would spread a table over several lines.
    write!(f, " {name}={value:?}")
}

pub(crate) fn if_set<T>(f: &mut fmt::Formatter<'_>, name: &str, value: &T) -> fmt::Result
where
    T: fmt::Debug + Default + PartialEq,
{
    match *value == T::default() {
        true => Ok(()),
        false => field(f, name, value),
    }
}

pub(crate) fn secret(f: &mut fmt::Formatter<'_>, name: &str) -> fmt::Result {
    field(f, name, &"...")
}

/// Shows a table without its values. Shows nothing of a table that cannot be decoded.
pub(crate) fn keys(f: &mut fmt::Formatter<'_>, name: &str, table: &RawTable<'_>) -> fmt::Result {
    let Ok(table) = table.decode(&Limits::default()) else {
        return secret(f, name);
    };
    write!(f, " {name}={{")?;
    for (index, (key, _)) in table.iter().enumerate() {
        let separator = if index == 0 { "" } else { ", " };
        write!(f, "{separator}{key:?}: ...")?;
    }
    f.write_str("}")
}
