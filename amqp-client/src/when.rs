//! The setter with which builders take their flags from values.

/// Defines the method `when` of a builder.
macro_rules! when {
    () => {
        /// Applies `setter` if `condition` holds, for an option that comes from a configuration:
        /// `queue.when(settings.durable, QueueDeclare::durable)`.
        #[must_use = "this returns the changed value"]
        pub fn when(self, condition: bool, setter: impl FnOnce(Self) -> Self) -> Self {
            if condition { setter(self) } else { self }
        }
    };
}
pub(crate) use when;
