//! A publish has one outcome.

use amqp_client::Confirm;

pub async fn twice(confirm: Confirm) {
    // Without the block, the error would quote the standard library where its source is installed.
    let _first = async { confirm.await }.await;
    let _second = confirm.await; // E0382
}

fn main() {}
