//! The example `proxy` of `amqp-codec`.
