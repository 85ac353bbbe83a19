//! Permissions as their file has them.

/// The permissions or the topic permissions of a user in an [`Export`](crate::Export).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExportedPermission {
    /// The name of their virtual host.
    pub virtual_host: String,
    /// The name of the user.
    pub user: String,
    /// The exchange, for topic permissions.
    pub exchange: Option<String>,
    /// Their regular expressions.
    pub patterns: Vec<String>,
}
