//! Consuming on each type of queue, on live RabbitMQ nodes. The tests read the result from the broker.

/// Makes a test of each function for each version.
macro_rules! on_each_version {
    ($($name:ident),* $(,)?) => {
        on_each_version!(v3_10 V3_10: $($name)*);
        on_each_version!(v4_0 V4_0: $($name)*);
        on_each_version!(v4_3 V4_3: $($name)*);
    };
    ($module:ident $version:ident: $($name:ident)*) => {
        mod $module {$(
            #[tokio::test]
            async fn $name() {
                super::$name(amqp_tests::Version::$version).await;
            }
        )*}
    };
}

mod contract;
mod ending;
mod failures;
mod queue;
mod reports;
mod streams;
