//! Errors keep their cause, and come early.
