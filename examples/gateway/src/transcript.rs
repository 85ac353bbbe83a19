//! The methods of a handshake, which decide who may borrow a connection.

use amqp_codec::{Method, MethodId};

/// The only handshake that the gateway repeats. One with a challenge is good for a single login.
const STEPS: [MethodId; 6] = [
    MethodId::CONNECTION_START,
    MethodId::CONNECTION_START_OK,
    MethodId::CONNECTION_TUNE,
    MethodId::CONNECTION_TUNE_OK,
    MethodId::CONNECTION_OPEN,
    MethodId::CONNECTION_OPEN_OK,
];

/// What both sides have said so far: the login, the client's properties, the limits and the virtual
/// host. It has no `Debug`, because it holds a password.
#[derive(Default)]
pub(crate) struct Transcript(Vec<Method<'static>>);

impl Transcript {
    pub(crate) fn methods(&self) -> &[Method<'static>] {
        &self.0
    }

    /// The method that comes next, or `None` if the connection is open.
    pub(crate) fn expected(&self) -> Option<MethodId> {
        STEPS.get(self.0.len()).copied()
    }

    pub(crate) fn push(&mut self, method: Method<'static>) {
        self.0.push(method);
    }

    pub(crate) fn starts_with(&self, methods: &[Method<'_>]) -> bool {
        let mut pairs = self.0.iter().zip(methods);
        methods.len() <= self.0.len() && pairs.all(|(old, new)| is_same(old, new))
    }

    pub(crate) fn has_heartbeats(&self) -> bool {
        let mut methods = self.0.iter();
        methods.any(|method| matches!(method, Method::ConnectionTuneOk(tune) if tune.heartbeat > 0))
    }
}

fn is_same(old: &Method<'_>, new: &Method<'_>) -> bool {
    match (old, new) {
        (Method::ConnectionStartOk(old), Method::ConnectionStartOk(new)) => {
            is_same_secret(old.response.as_bytes(), new.response.as_bytes())
                && old.mechanism == new.mechanism
                && old.locale == new.locale
                // Some clients write their properties in another order each time.
                && old.client_properties.eq_as_map(&new.client_properties)
        }
        _ => old == new,
    }
}

/// Does not stop at the first difference, so that its time does not show where that is.
fn is_same_secret(old: &[u8], new: &[u8]) -> bool {
    let differences = old.iter().zip(new).map(|(old, new)| old ^ new);
    old.len() == new.len() && differences.fold(0, |all, bits| all | bits) == 0
}
