//! Ackers, deliveries built by hand, and changes of the prefetch.
