//! Event sourcing: accounts that never go below zero, however many programs write at once.
//!
//! ```text
//! tidelog channel create accounts --if-not-exists --set conditional.append.enable=true
//! cargo run -p tidelog-examples --bin accounts -- ACCOUNT AMOUNT [COUNT]
//! ```
//! A record has an account as its key, and a change of the balance as its value. The balances are the sums of the records.
//! A writer decides with the sums up to some offset, and appends only if the partition still ends there.
//! `TIDELOG_URL` names the cluster. `accounts.py` is the same program with a Kafka client.

use std::collections::BTreeMap;
use std::error::Error;

use tidelog_client::{
    Appender, Bytes, Client, ClientError, Consumer, ConsumerOptions, NewRecord, Offset, OffsetSpec, Start,
};

const CHANNEL: &str = "accounts";

type Result<T> = std::result::Result<T, Box<dyn Error>>;

struct Bank {
    client: Client,
    consumer: Consumer,
    appender: Appender,
    /// The sums of all records before the position of the consumer.
    balances: BTreeMap<Bytes, i64>,
}

impl Bank {
    async fn open(client: Client) -> Result<Self> {
        let consumer = client.consumer(CHANNEL, 0, Start::Earliest, ConsumerOptions::default()).await?;
        let appender = client.appender_of_log(CHANNEL, consumer.log());
        Ok(Self { client, consumer, appender, balances: BTreeMap::new() })
    }

    async fn read_up_to(&mut self, end: Offset) -> Result<()> {
        while self.consumer.position() < end {
            for record in self.consumer.poll().await?.records {
                let change: i64 = std::str::from_utf8(&record.value.unwrap_or_default())?.parse()?;
                *self.balances.entry(record.key.unwrap_or_default()).or_default() += change;
            }
        }
        Ok(())
    }

    /// Changes a balance unless it would go below zero. Returns whether it did, and the balance.
    async fn change(&mut self, account: &Bytes, amount: i64) -> Result<(bool, i64)> {
        let mut end = self.client.offset_at(CHANNEL, self.consumer.log(), OffsetSpec::Latest).await?;
        loop {
            self.read_up_to(end).await?;
            let balance = self.balances.get(account).copied().unwrap_or(0);
            let Some(changed) = balance.checked_add(amount).filter(|changed| *changed >= 0) else {
                return Ok((false, balance));
            };

            let record = NewRecord::keyed(account.clone(), amount.to_string());
            match self.appender.append_if(self.consumer.position(), [record]).await {
                Ok(_) => return Ok((true, changed)),
                Err(ClientError::Conflict { end: actual, .. }) => end = actual,
                Err(error) => return Err(error.into()),
            }
        }
    }
}

#[tokio::main]
#[expect(clippy::disallowed_methods, reason = "`tidelog dev` passes the URL in the environment")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (account, amount, count) = match arguments.as_slice() {
        [account, amount] => (account, amount.parse()?, 1),
        [account, amount, count] => (account, amount.parse()?, count.parse::<u32>()?),
        _ => return Err("usage: accounts ACCOUNT AMOUNT [COUNT]".into()),
    };
    let client = Client::connect(&std::env::var("TIDELOG_URL")?).await?;
    let mut bank = Bank::open(client).await?;

    for _ in 0..count {
        let (is_accepted, balance) = bank.change(&account.clone().into(), amount).await?;
        println!("{}: {account} has {balance}", if is_accepted { "accepted" } else { "refused" });
    }
    Ok(())
}
