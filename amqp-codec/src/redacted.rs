//! What `Debug` shows in place of secrets, bodies and header values.

use core::fmt;

use crate::basic::Properties;
use crate::generated::display::properties;

/// Stands for this many bytes.
pub(crate) struct Length(pub(crate) usize);

impl fmt::Debug for Length {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{} bytes>", self.0)
    }
}

/// Shows the properties that are set, and only the names of the headers.
pub(crate) struct WithoutHeaderValues<'a>(pub(crate) &'a Properties<'a>);

impl fmt::Debug for WithoutHeaderValues<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        properties(f, self.0)?;
        f.write_str(" }")
    }
}
