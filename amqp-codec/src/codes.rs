//! Method ids and reply codes: numbers that have names in the specification.

use core::fmt;

/// The class and method number at the start of a method frame's payload.
///
/// The known methods have constants, such as `MethodId::BASIC_PUBLISH`. Other numbers are allowed. The default (class
/// 0, method 0) means "no method" in `connection.close`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct MethodId {
    /// The class number, such as 60 for `basic`.
    pub class: u16,
    /// The method number within its class.
    pub method: u16,
}

/// Shows the name, such as `basic.publish`. An unknown method appears as its numbers, such as `60.99`.
impl fmt::Display for MethodId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => f.pad(name),
            None => write!(f, "{}.{}", self.class, self.method),
        }
    }
}

impl fmt::Debug for MethodId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The reply code in `connection.close`, `channel.close` and `basic.return`.
///
/// The known codes have constants, such as `ReplyCode::NO_ROUTE`. Other numbers are allowed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "arbitrary", derive(arbitrary::Arbitrary))]
pub struct ReplyCode(pub u16);

/// Shows the number and the name, such as `312 NO_ROUTE`. An unknown code appears as its number.
impl fmt::Display for ReplyCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => write!(f, "{} {name}", self.0),
            None => write!(f, "{}", self.0),
        }
    }
}

impl fmt::Debug for ReplyCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplyCode({self})")
    }
}
