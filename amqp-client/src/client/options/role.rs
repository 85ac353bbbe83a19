//! Names a connection after the program, and after what the client uses it for.

use std::sync::LazyLock;

use crate::config::ConnectOptions;

/// The program's file, without its folder.
static PROGRAM: LazyLock<String> = LazyLock::new(|| {
    let path = std::env::current_exe().unwrap_or_default();
    let file = path.file_name().unwrap_or("amqp-client".as_ref());
    file.to_string_lossy().into_owned()
});

#[derive(Clone, Copy, PartialEq)]
pub(in crate::client) enum Role {
    Main,
    Second,
    Spare,
    /// Finds out how many channels the broker allows.
    Probe,
}

impl Role {
    /// Leaves a name of the application's as it is.
    pub(super) fn name(self, connect: ConnectOptions) -> ConnectOptions {
        if connect
            .start_ok_properties()
            .contains_key("connection_name")
        {
            return connect;
        }
        let role = match self {
            Role::Main => "main",
            Role::Second => "publishing",
            Role::Spare => "spare",
            Role::Probe => "probe",
        };
        // As a property, so that `open_with` can replace it in either way.
        let name = format!("{} ({role})", *PROGRAM);
        connect.client_properties(amqp_codec::table! { "connection_name" => name.as_str() })
    }
}
