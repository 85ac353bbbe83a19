//! Input as people type and save it.
