//! A counter that all nodes share. Each node writes its own count as a retained message, and shows the sum of all counts.
//!
//! In several terminals: `cargo run -p banyan-node --example counter -- NAME`. Each input line adds 1 to the count. On several
//! machines, put the same key from `banyan key new` into each `counter-NAME/mesh.key` first.

use std::collections::BTreeMap;

use banyan_node::{
    Node,
    topics::{Item, ListenOptions, PutOptions},
};
use tokio::io::{AsyncBufReadExt, BufReader, stdin};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut words = std::env::args().skip(1);
    let name = words.next().ok_or("usage: counter NAME [BOOTSTRAP]")?;
    let mut builder = Node::builder().data_dir(format!("counter-{name}"));
    if let Some(address) = words.next() {
        builder = builder.bootstrap(address).mdns(false).listen("/ip4/127.0.0.1/tcp/0");
    }
    let node = builder.start().await?;

    let mut listener = node.listen(&["counter/+"], ListenOptions::default())?;
    let (own, mut lines) = (format!("counter/{name}"), BufReader::new(stdin()).lines());
    let (mut counts, mut synced) = (BTreeMap::<String, u64>::new(), false);
    loop {
        tokio::select! {
            // Read input only after the retained values have arrived, so that a restarted node knows its old count.
            line = lines.next_line(), if synced => {
                let Some(_) = line? else { break };
                let count = counts.entry(own.clone()).or_default();
                *count += 1;
                node.put(&own, count.to_string(), PutOptions::default().retain(true)).await?;
            }
            Some(item) = listener.next() => match item {
                Item::Message(message) | Item::Value(message) => {
                    let count = counts.entry(message.topic().to_string()).or_default();
                    *count = str::from_utf8(message.payload())?.parse().unwrap_or(0).max(*count);
                    println!("total {}", counts.values().sum::<u64>());
                }
                Item::Synced { .. } => synced = true,
                _ => {}
            },
        }
    }
    Ok(node.leave().await?)
}
