//! Sends three jobs to a channel, and works on them: one succeeds, one needs a retry, and one becomes a dead letter.
//!
//! ```text
//! cargo run -p tidelog-examples --bin queue -- PATH/TO/client.toml CHANNEL
//! ```
//! `tidelog up` writes the profile, `tidelog channel create` makes the channel. Afterwards `tidelog consume dlq.CHANNEL`
//! shows the dead letter.

use std::error::Error;
use std::time::Duration;

use tidelog_client::{Client, ClientOptions, NewRecord, ProducerOptions, Profile, WorkerOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [profile, channel] = arguments.as_slice() else {
        return Err("usage: queue PROFILE CHANNEL".into());
    };
    let client = Client::new(Profile::load(profile.as_ref())?, ClientOptions::default())?;

    let producer = client.producer(channel, ProducerOptions::default()).await?;
    for address in ["ada@example.com", "busy@example.com", "no address"] {
        producer.send(NewRecord::value(address)).await?.await?;
    }
    producer.close().await?;

    // The group has the name of the channel. All workers of a group share its records.
    let worker = client.worker(channel, WorkerOptions::new(channel)).await?;
    // Three jobs and one retry. A real worker would go on for ever.
    for _ in 0..4 {
        let jobs = worker.take_within(1, Duration::from_secs(30)).await?;
        let job = jobs.first().ok_or("no job has arrived within 30 s")?;
        let address = String::from_utf8_lossy(job.record.value.as_deref().unwrap_or_default());
        let result = if !address.contains('@') {
            worker.reject(&jobs).await?;
            "rejected"
        } else if address.starts_with("busy") && job.deliveries == 1 {
            worker.release_after(&jobs, Duration::from_secs(1)).await?;
            "released for a second"
        } else {
            worker.accept(&jobs).await?;
            "accepted"
        };
        println!("{address}, delivery {}: {result}", job.deliveries);
    }

    client.close().await;
    Ok(())
}
