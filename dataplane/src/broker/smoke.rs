//! `millrace-broker smoke`: tests that a cluster takes one record and returns it.

/// Connects with the client settings of this process.
pub fn run(bootstrap: &str) -> anyhow::Result<()> {
    kafka_client::client_id::set("millrace-smoke");
    kafka_client::block_on(kafka_client::smoke::run(bootstrap))?;
    println!("{bootstrap}: produced and consumed a test record");
    Ok(())
}
