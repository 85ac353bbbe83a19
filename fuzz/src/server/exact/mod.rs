//! Sessions in which a plain model knows each event and each frame of the server.

mod commands;
mod consuming;
mod decisions;
mod limits;
mod methods;
mod model;
mod outcomes;
mod reading;
mod seen;
mod sending;
mod setup;
mod steps;
mod wire;

use amqp_codec::server::Decision;

use self::model::Model;
use self::setup::Setup;
use self::steps::{THEMES, Theme};

/// An input that begins with this text is for the model.
pub(super) const PREFIX: &[u8] = b"<model>";

/// Longer inputs reach nothing new, and the model is slow.
const STEPS_MAX: usize = 60;

/// After the prefix, an input has a theme, the bytes of a [`Setup`], and three bytes for each step.
/// One that is too short for that tries a single limit.
pub(super) fn session(data: &[u8], decisions: Vec<Decision>) {
    let Some((&[theme, ref setup @ ..], steps)) = data.split_first_chunk::<10>() else {
        if let [trial, count, offset, flags, ..] = *data {
            limits::try_one(trial, count, offset, flags);
        }
        return;
    };
    let theme: Theme = THEMES[usize::from(theme) % THEMES.len()];
    let mut model = Model::new(Setup::new(*setup, decisions));
    for step in steps.as_chunks::<3>().0.iter().take(STEPS_MAX) {
        model.take(theme, step[0], step[1], step[2]);
        if model.has_ended {
            return model.run();
        }
    }
    model.finish(data.len());
}
