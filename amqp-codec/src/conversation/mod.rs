//! Generates whole conversations, for fuzzing a client or a broker.
