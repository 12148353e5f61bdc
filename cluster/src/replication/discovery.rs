//! Polls a source cluster for new databases and changed users. Runs on the leader of the sink's mnode group.

use std::collections::BTreeMap;
use std::time::Duration;

use model::Result;
use model::replication::{Alteration, Replica, ReplicationChange};
use tokio::time::Instant;

use super::commands::should_replicate;
use super::protocol::SourceClient;
use super::{ReplicationService, format_error_line};

/// The interval between two polls of a source for users and new databases.
const SOURCE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The connection and timing state that one CREATE REPLICA definition keeps between polls of its source for new
/// databases and users.
#[derive(Default)]
struct SourcePollState {
    client: Option<SourceClient>,
    /// The time of the last successful check for new databases.
    last_discovery: Option<Instant>,
}

impl ReplicationService {
    /// Polls the source cluster with the id `cluster` for changed users and new databases to replicate, until the job
    /// is cancelled.
    pub(super) async fn run_source_poller(&self, cluster: u64) {
        let mut states: BTreeMap<String, SourcePollState> = BTreeMap::new();
        loop {
            let catalog = self.context.catalog();
            let is_running = |replica: &Replica| replica.cluster == cluster && !replica.stopped;
            states.retain(|name, _| catalog.replication.replicas.get(name).is_some_and(is_running));
            for (name, replica) in catalog.replication.replicas.iter().filter(|(_, replica)| is_running(replica)) {
                let note = self.poll_source(name, replica, states.entry(name.clone()).or_default()).await.err();
                let note = note.as_ref().map(format_error_line);
                if note != replica.note {
                    // If this fails, it is recorded after the next poll.
                    let _ = self
                        .changes
                        .change_replication(ReplicationChange::Alter(name.clone(), Alteration::Note(note)))
                        .await;
                }
            }
            tokio::time::sleep(SOURCE_POLL_INTERVAL).await;
        }
    }

    async fn poll_source(&self, name: &str, replica: &Replica, state: &mut SourcePollState) -> Result<()> {
        let interval = Duration::from_secs(replica.new_databases_s.into());
        let is_due = !interval.is_zero() && state.last_discovery.is_none_or(|time| time.elapsed() >= interval);
        if !is_due && !replica.users {
            return Ok(());
        }

        let client = match state.client.take() {
            Some(client) => client,
            None => self.partner.connect_source(&replica.url).await?,
        };
        let databases = client.identify_source(replica).await?.databases;
        let access = if replica.users { Some(self.partner.fetch_access(&client).await?) } else { None };

        // The replica may have been stopped, or a database removed from it, in the meantime.
        let catalog = self.context.catalog();
        let Some(replica) = catalog.replication.replicas.get(name).filter(|replica| !replica.stopped) else {
            return Ok(());
        };
        if let Some(access) = access {
            self.schemas.merge_users(&access).await?;
        }

        if is_due {
            let is_linked = |name: &String| {
                let catalog = self.context.catalog();
                catalog.database(name).is_some_and(|database| catalog.inbound(database.id).is_some())
            };
            let mut failure = None;
            for database in databases.iter().filter(|name| should_replicate(replica, name)) {
                if !is_linked(database) {
                    // The source may start the same link concurrently, together with its own.
                    let linked = self.link_database(&client, name, replica, database).await;
                    failure = failure.or(linked.err().filter(|_| !is_linked(database)));
                }
            }
            failure.map_or(Ok(()), Err)?;
            state.last_discovery = Some(Instant::now());
        }

        state.client = replica.users.then_some(client);
        Ok(())
    }
}
