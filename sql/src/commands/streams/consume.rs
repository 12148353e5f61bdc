//! Runs CONSUME, which confirms one batch of a topic and returns the next.
//!
//! A vgroup lends a consumer group one batch at a time. All state is in the vnodes, so any session can go on from any
//! other.
//!
//! If undelivered rows of a group have expired, CONSUME fails and names this *gap*. The next one skips it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use model::access::{Object, Permission, Privileges};
use model::replication::pair::HashRange;
use model::stream::{ConsumerGroup, Topic};
use model::watch::{PollOptions, Round, SliceLimits, WatchAction, WatchClient, WatcherSummary};
use model::{DataPlane, Result, SqlState, TimeRange, error, fail};
use sqlparser::ast;

use super::bad_rows::{self, BatchRead};
use super::border::format_ticks;
use super::grid::Grid;
use super::source::{load_select, open_owner_session};
use super::taken_rows::{BatchId, TakenRowsPlane};
use super::{groups, now_ms, topics};
use crate::commands::streams::is_data_error;
use crate::statement::internal_queries::to_ticks;
use crate::statement::row_query::numbered_items;
use crate::statement::{StatementContext, wall_clock_us};
use crate::values::{BoundParameters, Description, Outcome, Rows, declared_or_text};
use sql_context::access::Need;
use sql_query::plan::PlannedQuery;
use sql_query::tables::context::{FollowerRead, ReadAccess};
use syntax::build;
use syntax::pgtype::PgType;
use syntax::statement::streams::{Consume, TextArgument};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const GROUP_NAME_BYTES_MAX: usize = 192;

/// The lease for finding the first row of a new group.
const START_LEASE_MS: i64 = 10_000;

/// The round that a vgroup is in after a consumer was told about its gap. Its low number puts that vgroup first.
const GAP_ROUND: Round = Round { generation: 0, number: 1 };

/// Returns the oldest time that a topic can still deliver.
pub(crate) fn find_cutoff(plane: &dyn DataPlane, topic: &Topic) -> i64 {
    let catalog = plane.catalog();
    let source = topic.source().ok().and_then(|source| catalog.relation(source.suid));
    source.map_or(i64::MIN, |(database, source)| {
        catalog.retention_cutoff(database, source.suid, now_ms() - plane.clock_lead_ms())
    })
}

/// Returns whether a group has yet to learn where the stored rows of a vgroup begin.
fn is_starting(state: &WatcherSummary) -> bool {
    state.oldest == Some(i64::MIN)
}

/// Returns a range with the rows that a group has missed in one vgroup. Those of a lent batch may still be confirmed.
pub(crate) fn find_gap(plane: &dyn DataPlane, topic: &Topic, state: &WatcherSummary) -> Option<TimeRange> {
    let min = state.oldest.filter(|_| !is_starting(state) && state.lease_end_ms <= now_ms())?;
    let cutoff = find_cutoff(plane, topic);
    (min < cutoff).then(|| TimeRange { min, max: cutoff - 1 })
}

pub(crate) fn describe_gap(topic: &Topic, group: &str, gap: TimeRange) -> String {
    let [from, to] = [gap.min, gap.max].map(|ticks| format_ticks(ticks, topic.database.options.precision));
    format!(
        "consumer group \"{group}\" of topic {} has missed rows between {from} and {to}, which expired before it \
         confirmed them",
        topic.record.name
    )
}

/// Returns the parameters and the columns of a CONSUME.
pub(crate) async fn describe(
    context: &StatementContext,
    consume: &Consume,
    mut declared_types: Vec<Option<PgType>>,
) -> Result<Description> {
    for argument in [&consume.group, &consume.after] {
        if let TextArgument::Parameter(number) = argument {
            declared_types.resize(declared_types.len().max((*number).into()), None);
        }
    }
    Ok((
        declared_or_text(&declared_types),
        Some(Consumer::open(context, consume, "").await?.plan_columns().await?.columns),
    ))
}

pub(crate) async fn run(
    context: &mut StatementContext,
    consume: &Consume,
    bound: &BoundParameters<'_>,
) -> Result<Outcome> {
    if context.transaction.is_block() {
        return Err(error!(ActiveSqlTransaction, "CONSUME cannot run inside a transaction block")
            .with_hint("Turn on the driver's autocommit."));
    }

    let values = context.parameter_values(bound)?;
    let [group, after] = [&consume.group, &consume.after].map(|argument| match argument {
        TextArgument::Literal(text) => text.clone(),
        TextArgument::Parameter(number) => values
            .get(usize::from(*number) - 1)
            .filter(|value| !value.is_null())
            .map(ToString::to_string)
            .unwrap_or_default(),
    });
    if !(1..=GROUP_NAME_BYTES_MAX).contains(&group.len()) {
        fail!(InvalidParameterValue, "the name of a consumer group must have 1 to {GROUP_NAME_BYTES_MAX} bytes");
    }

    let consumer = Consumer::open(context, consume, &group).await?;
    let invalid = || error!(InvalidParameterValue, "AFTER needs a value of the column _batch");
    let after = (!after.is_empty()).then(|| BatchId::parse(&after).ok_or_else(invalid)).transpose()?;
    supervisor::untracked(consumer.join(context, &group, consume, after.is_some())).await?;
    if let Some(batch) = after
        && !consumer.try_send(batch, WatchAction::Confirm(batch.round)).await?
    {
        context.notice(
            "00000",
            "this batch is no longer current: unless it was confirmed before, its rows are delivered again".to_owned(),
        );
    }
    consumer.fetch(context, consume).await.map(Outcome::Rows)
}

/// One CONSUME statement's access to a consumer group.
pub(super) struct Consumer {
    pub(super) topic: Topic,
    pub(super) group: WatchClient,
    /// The session in which the topic's query runs.
    owner: StatementContext,
    /// The consumer, whose privileges can change while it waits.
    user: String,
}

impl Consumer {
    async fn open(context: &StatementContext, consume: &Consume, group: &str) -> Result<Self> {
        let mut found = topics::find(context, &consume.topic).await?;
        if found.is_none() {
            context.plane().refresh().await?;
            found = topics::find(context, &consume.topic).await?;
        }
        let topic = found.ok_or_else(|| topics::undefined_topic(&consume.topic))?;
        let Topic { database, record, query } = &topic;
        context
            .authorizer()
            .require(Need::Any(Privileges::SELECT), database, Object::Relation(record.suid), &record.name)
            .await?;
        topic.check_source(&context.plane().catalog())?;
        let owner = open_owner_session(&context.engine, database, record, query).await?;
        Ok(Self {
            group: topic.group_client(&context.engine.plane, group)?,
            topic,
            owner,
            user: context.current_user(),
        })
    }

    /// Returns what the consumer may read now: it can have a condition on tags of its own.
    fn check_access(&self) -> Result<ReadAccess> {
        let (Topic { database, record, .. }, catalog) = (&self.topic, self.group.plane.catalog());
        match catalog.principal(&self.user).permission(Privileges::SELECT, database.id, &Object::Relation(record.suid))
        {
            Permission::Full => Ok(ReadAccess::Checked),
            Permission::Conditional(condition) => Ok(ReadAccess::Narrowed(condition)),
            Permission::Denied => fail!(InsufficientPrivilege, "permission denied for topic {}", record.name),
        }
    }

    /// Returns `false` if another consumer was faster.
    async fn try_send(&self, batch: BatchId, action: WatchAction) -> Result<bool> {
        match self.group.send(&[batch.hashes], action).await {
            Err(error) if error.state() == SqlState::SerializationFailure => Ok(false),
            sent => sent.map(|()| true),
        }
    }

    pub(super) fn load_query(&self) -> Result<ast::Select> {
        load_select(&self.topic.query, &self.topic.database, self.topic.source()?)
    }

    async fn plan_columns(&self) -> Result<PlannedQuery> {
        self.plan(None, self.load_query()?).await
    }

    /// Plans a query over a batch, with the column `_batch` and in time order.
    async fn plan(&self, batch: Option<BatchId>, mut select: ast::Select) -> Result<PlannedQuery> {
        let id = build::text(&batch.map(|batch| batch.to_string()).unwrap_or_default());
        select.projection.insert(0, build::aliased_item(build::cast(id, ast::DataType::Text), "_batch"));
        // With its table's name, the key cannot mean an output column.
        let key = build::qualified(&super::source::source_alias(&select)?, &self.topic.source()?.columns[0].name);
        let kind = ast::OrderByKind::Expressions(vec![build::ordered(key, true)]);
        let query = ast::Query { order_by: Some(ast::OrderBy { kind, interpolate: None }), ..build::query(select) };
        let mut context = self.owner.committed_context();
        context.read_access = self.check_access()?;
        context.follower_read = batch.map(|batch| FollowerRead {
            staleness: Duration::ZERO,
            plane: Arc::new(TakenRowsPlane { group: self.group.clone(), batch }),
        });
        Box::pin(self.owner.planner.plan_query(&query, Arc::new(context), &[])).await
    }

    /// Waits for a batch with rows. An empty result means that all older rows are confirmed or lent to a consumer.
    async fn fetch(&self, context: &mut StatementContext, consume: &Consume) -> Result<Rows> {
        let deadline_ms = now_ms() + consume.wait_ms;

        // `drained` has the vgroups that are skipped until the next poll interval, and `shortened` has the limits for
        // batches that had too many bad rows. In the `excused` vgroups, this statement skips expired rows.
        let mut drained = Vec::new();
        let mut shortened = BTreeMap::new();
        let mut excused = Vec::new();
        loop {
            let is_late = now_ms() >= deadline_ms;
            let mut vgroups = self.poll(consume.rows).await?;
            self.check_access()?;
            vgroups.retain(|(hashes, state)| {
                state.slice.is_some() && state.lease_end_ms <= now_ms() && !drained.contains(hashes)
            });
            if let Some((hashes, state)) = vgroups.iter().find(|(_, state)| is_starting(state)) {
                excused.push(*hashes);
                drained.extend((!Box::pin(self.skip_to_first_row(*hashes, state)).await?).then_some(*hashes));
                continue;
            }
            self.check_gaps(&vgroups, &excused).await?;

            // Rounds are numbered by the clock, so this is the vgroup that has waited longest.
            let Some((hashes, state)) = vgroups.into_iter().min_by_key(|(_, state)| state.round.number) else {
                if is_late {
                    let planned = self.plan_columns().await?;
                    let schema = Arc::clone(planned.plan.schema().inner());
                    return Ok(Rows {
                        columns: planned.columns,
                        schema,
                        stream: stream::empty().boxed(),
                        tag: "SELECT",
                        binary: false,
                    });
                }
                tokio::time::sleep(POLL_INTERVAL).await;
                drained.clear();
                continue;
            };

            let slice =
                state.slice.unwrap_or(TimeRange::ALL).intersect(shortened.remove(&hashes).unwrap_or(TimeRange::ALL));
            let Some(batch) = self.take(hashes, &state, slice, consume.timeout_ms).await? else {
                drained.push(hashes);
                continue;
            };
            if state.round == GAP_ROUND {
                excused.push(hashes);
                if let Some(gap) = find_gap(&*self.group.plane, &self.topic, &state) {
                    context.warn("01000", &self.describe_gap(gap));
                }
            }

            match self.read_or_return(context, batch, &state, excused.contains(&hashes)).await? {
                BatchRead::Rows(Some(rows)) => return Ok(rows),
                BatchRead::Rows(None) => drained.extend((slice == TimeRange::ALL).then_some(hashes)),
                BatchRead::EndAt(max) => _ = shortened.insert(hashes, TimeRange { max, ..TimeRange::ALL }),
            }
        }
    }

    /// Takes a lease on a slice in a new round. Returns `None` if another consumer was faster.
    async fn take(
        &self,
        hashes: HashRange,
        state: &WatcherSummary,
        slice: TimeRange,
        lease_ms: i64,
    ) -> Result<Option<BatchId>> {
        let number = wall_clock_us().unsigned_abs().max(state.round.number + 1);
        let batch = BatchId { hashes, round: Round { generation: 0, number } };
        Ok(self.try_send(batch, WatchAction::Take { round: batch.round, slice, lease_ms }).await?.then_some(batch))
    }

    /// Moves a group that starts with all stored rows to the first of them, so that the time before it is no gap.
    /// Returns `false` if another consumer was faster.
    async fn skip_to_first_row(&self, hashes: HashRange, state: &WatcherSummary) -> Result<bool> {
        let slice = state.slice.unwrap_or(TimeRange::ALL);
        let Some(batch) = self.take(hashes, state, slice, START_LEASE_MS).await? else { return Ok(false) };
        let projection = numbered_items(vec![build::column(&self.topic.source()?.columns[0].name)]);
        let select = ast::Select { projection, selection: None, ..self.load_query()? };
        if let Some(mut rows) = self.read(batch, select).await?
            && let Some(first) = rows.stream.try_next().await?
        {
            let min = to_ticks(first.column(1))?.value(0);
            self.group.send(&[hashes], WatchAction::Invalidate(TimeRange { min, ..slice })).await?;
        }
        self.try_send(batch, WatchAction::Confirm(batch.round)).await
    }

    fn describe_gap(&self, gap: TimeRange) -> String {
        describe_gap(&self.topic, self.group.watcher.group.as_deref().unwrap_or_default(), gap)
    }

    /// Fails if the group has missed rows, unless the last statement has said so.
    async fn check_gaps(&self, vgroups: &[(HashRange, WatcherSummary)], excused: &[HashRange]) -> Result<()> {
        let mut missed = TimeRange::NONE;
        for (hashes, state) in
            vgroups.iter().filter(|(hashes, state)| state.round != GAP_ROUND && !excused.contains(hashes))
        {
            let Some(gap) = find_gap(&*self.group.plane, &self.topic, state) else { continue };
            missed = missed.hull(gap);
            // If this fails, the next statement reports the gap again.
            let take = WatchAction::Take { round: GAP_ROUND, slice: gap, lease_ms: 0 };
            if self.group.send(&[*hashes], take).await.is_ok() {
                let _ = self.group.send(&[*hashes], WatchAction::Release(GAP_ROUND)).await;
            }
        }
        if missed.is_empty() {
            return Ok(());
        }
        Err(error!(SnapshotTooOld, "{}", self.describe_gap(missed)).with_hint(
            "Send the statement again to continue with the oldest row that is left. Raise KEEP to prevent this.",
        ))
    }

    /// Checks that the user may use the group, and creates it where it is missing. `has_consumed` is set if the client
    /// has received a batch before.
    async fn join(
        &self,
        context: &mut StatementContext,
        name: &str,
        consume: &Consume,
        has_consumed: bool,
    ) -> Result<()> {
        let from = consume.from.as_deref().map(build::text);
        let precision = self.topic.database.options.precision;
        let from = super::evaluate_time(context, from.as_ref(), precision).await?;

        let plane = &self.group.plane;
        let topic = &self.topic;
        let user = context.current_user();

        // Whoever creates the group owns it.
        let vgroups = self.group.poll(HashRange::ALL, PollOptions::default()).await?;
        let missing_count = vgroups.iter().filter(|(_, state)| state.is_none()).count();
        let catalog = if missing_count > 0 { plane.refresh().await? } else { plane.catalog() };
        let stored_group = groups::find(&catalog, topic, name);
        let owner =
            stored_group.as_ref().map_or((missing_count > 0).then(|| user.clone()), |group| group.owner.clone());
        groups::authorize(&catalog, &user, topic, name, owner.as_deref())?;

        if missing_count == vgroups.len() {
            topics::check_watcher_limit(plane, &topic.database, topic.source()?).await?;
        }

        // The vgroups without a position start to record changes for the group.
        if missing_count > 0 {
            let is_resumed = has_consumed || stored_group.is_some();
            if is_resumed {
                context.notice(
                    "00000",
                    format!("this cluster has no position for group \"{name}\": all stored rows are delivered"),
                );
            }
            let window = Grid::of_rows(topic.database.options.precision).extent;
            self.group
                .send(
                    &[HashRange::ALL],
                    WatchAction::Begin { epoch: 0, window, has_history: consume.is_from_earliest || is_resumed },
                )
                .await?;
        }

        // Until the group is stored, a repeated statement does this again.
        if let (Some(from), None) = (from, &stored_group) {
            let min = if from < find_cutoff(&**plane, topic) { i64::MIN } else { from };
            self.group.send(&[HashRange::ALL], WatchAction::Invalidate(TimeRange { min, ..TimeRange::ALL })).await?;
        }

        if stored_group.is_some_and(|group| !group.is_remote) {
            return Ok(());
        }
        // This comes last, because it also waits until a remote WAL has the position.
        groups::store(&**plane, topic, name, Some(ConsumerGroup { name: name.to_owned(), owner, is_remote: false }))
            .await
    }

    /// Returns the group's state in each vgroup. The proposed slice has all expired changes, and about `rows` rows.
    async fn poll(&self, rows: u64) -> Result<Vec<(HashRange, WatcherSummary)>> {
        let cutoff = find_cutoff(&*self.group.plane, &self.topic);
        let due = TimeRange { min: cutoff, ..TimeRange::ALL };
        let limits = SliceLimits { due, rows, reads_all_tables: false, is_newest_first: false };
        let vgroups = self.group.poll(HashRange::ALL, PollOptions { delay: None, slice: Some(limits) }).await?;
        let add_expired = |state: WatcherSummary| {
            let max = state.slice.map_or(cutoff, |slice| slice.max);
            WatcherSummary { slice: state.oldest.map(|_| TimeRange { max, ..TimeRange::ALL }), ..state }
        };
        let states = vgroups
            .into_iter()
            .map(|(vgroup, state)| Some((vgroup.hashes(), add_expired(state?))))
            .collect::<Option<_>>();
        states.ok_or_else(|| error!(UndefinedObject, "the topic or the consumer group was dropped"))
    }

    /// Reads a batch. If it has no rows it is confirmed, and after an error it is given back.
    async fn read_or_return(
        &self,
        context: &mut StatementContext,
        batch: BatchId,
        state: &WatcherSummary,
        is_excused: bool,
    ) -> Result<BatchRead> {
        let rows = match self.read(batch, self.load_query()?).await {
            Err(error) if is_data_error(&error) => {
                Box::pin(bad_rows::read_without(context, self, batch, state, error)).await
            }
            // Rows have expired since the check. The next one reports them.
            Ok(_) if !is_excused && find_gap(&*self.group.plane, &self.topic, state).is_some() => {
                Ok(BatchRead::EndAt(i64::MAX))
            }
            rows => rows.map(BatchRead::Rows),
        };
        match &rows {
            Ok(BatchRead::Rows(Some(_))) => {}
            Ok(BatchRead::Rows(None)) => _ = self.try_send(batch, WatchAction::Confirm(batch.round)).await?,
            // If this fails too, the lease expires.
            Ok(BatchRead::EndAt(_)) | Err(_) => _ = self.try_send(batch, WatchAction::Release(batch.round)).await,
        }
        rows
    }

    pub(super) async fn read(&self, batch: BatchId, select: ast::Select) -> Result<Option<Rows>> {
        let mut rows = Box::pin(self.owner.run_planned(&self.plan(Some(batch), select).await?, Vec::new())).await?;
        while let Some(first) = rows.stream.try_next().await? {
            if first.num_rows() > 0 {
                return Ok(Some(Rows { stream: stream::iter([Ok(first)]).chain(rows.stream).boxed(), ..rows }));
            }
        }
        Ok(None)
    }
}
