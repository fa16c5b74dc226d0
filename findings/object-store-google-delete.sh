#!/usr/bin/env bash
# object_store 0.14.3: a patch release sends the deletion of one object in Google Cloud Storage to another API.
#
# Guess:  `delete` of one object sends the same request as in 0.14.2.
# Result: 0.14.2 sends `DELETE /logs/x`. 0.14.3 sends `POST /batch/storage/v1`, a batch of the JSON API with one part.
#         A server that has only the XML API then deletes nothing.
# Reason: `delete` calls `delete_stream`, which now makes batches. `google_disable_bulk_delete=true` turns that off.
# Hits:   emulators and proxies without the batch endpoint, after a plain `cargo update`.
#
# A stand-in server prints the first line of the request. Needs Rust 1.100 and a C compiler.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
cat >src/main.rs <<'RUST'
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;

use object_store::ObjectStoreExt as _;
use object_store::gcp::GoogleCloudStorageBuilder;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    rustls::crypto::ring::default_provider().install_default().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (connection, _) = listener.accept().unwrap();
        let mut reader = BufReader::new(connection);
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        println!("{}", line.trim_end());
        std::process::exit(0);
    });

    let store = GoogleCloudStorageBuilder::new()
        .with_bucket_name("logs")
        .with_bearer_token("token")
        .with_config("google_base_url".parse().unwrap(), url)
        .with_config("google_allow_http".parse().unwrap(), "true")
        .build()
        .unwrap();
    store.delete(&"x".into()).await.unwrap();
}
RUST
request() {
    cat >Cargo.toml <<TOML
[package]
name = "deletion"
edition = "2024"

[workspace]

[dependencies]
object_store = { version = "=$1", default-features = false, features = ["gcp-base", "reqwest", "ring"] }
reqwest = { version = "=0.13.6", default-features = false, features = ["rustls-no-provider"] }
rustls = { version = "=0.23.46", default-features = false, features = ["ring"] }
tokio = { version = "=1.55.1", features = ["macros", "rt"] }

[profile.dev]
debug = false
TOML
    cargo run --quiet --target-dir target
}
before=$(request 0.14.2)
after=$(request 0.14.3)
printf '0.14.2: %s\n0.14.3: %s\n' "$before" "$after"
[ "$before" = "DELETE /logs/x HTTP/1.1" ]
[ "$after" = "POST /batch/storage/v1 HTTP/1.1" ]
