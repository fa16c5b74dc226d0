//! A node that serves Redis Streams beside the three protocols of `tidelogd`. Ctrl-C or SIGTERM stops it.

use std::error::Error;

use tidelog_redis_streams::RedisStreams;
use tidelog_server::Server;
use tokio::signal::unix::{SignalKind, signal};

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const USAGE: &str = "usage: redis-streams DATA_DIR ADDRESS [KEY=VALUE...]";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [data_dir, address, settings @ ..] = arguments.as_slice() else { return Err(USAGE.into()) };
    let mut builder = Server::builder(data_dir)
        .set("kafka.listen", "127.0.0.1:0")
        .set("kafka.security", "sasl_plaintext")
        .front_end(tidelog_native::Native)
        .front_end(tidelog_kafka::Kafka)
        .front_end(tidelog_http::Http::default())
        .front_end(RedisStreams { address: address.parse()? });

    for setting in settings {
        let (key, value) = setting.split_once('=').ok_or(USAGE)?;
        builder = builder.set(key, value);
    }

    let mut terminate = signal(SignalKind::terminate())?;
    let mut server = builder.start().await.map_err(|error| error.to_string())?;
    println!("Redis clients: {address}; the command line: --profile {data_dir}/client.toml");

    let ended = tokio::select! {
        ended = server.ended() => ended,
        _ = tokio::signal::ctrl_c() => server.stop().await,
        _ = terminate.recv() => server.stop().await,
    };
    Ok(ended.map_err(|error| error.to_string())?)
}
