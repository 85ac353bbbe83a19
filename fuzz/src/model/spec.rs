//! The types of the data in `generated`, and the modes of a channel.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Plain,
    Confirms,
    Transactions,
}

#[derive(Debug)]
pub(crate) struct MethodSpec {
    pub(crate) name: &'static str,
    /// The numbers of the class and of the method.
    pub(crate) id: (u16, u16),
    pub(crate) replies: &'static [&'static str],
    pub(crate) to_server: bool,
    pub(crate) to_client: bool,
    pub(crate) synchronous: bool,
    pub(crate) content: bool,
    pub(crate) fields: &'static [FieldSpec],
}

/// A field of a method, or a property.
#[derive(Debug)]
pub(crate) struct FieldSpec {
    pub(crate) name: &'static str,
    pub(crate) kind: Type,
    pub(crate) reserved: bool,
    pub(crate) secret: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Type {
    Bit,
    Octet,
    Short,
    Long,
    Longlong,
    Timestamp,
    Shortstr,
    Longstr,
    Table,
}

#[derive(Debug)]
pub(crate) struct CodeSpec {
    pub(crate) name: &'static str,
    pub(crate) code: u16,
    pub(crate) kind: CodeKind,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum CodeKind {
    Success,
    Soft,
    Hard,
}
