//! Cluster management statements, such as dropping dnodes and mnodes or moving replicas.
//!
//! They return once the operation is recorded in the catalog. SHOW TRANSACTIONS shows its progress, and it continues
//! even if a dnode fails.

use std::sync::Arc;

use futures::future::join_all;
use model::catalog::CatalogChange;
use model::catalog::moves::Alert;
use model::plane::{Command, Reply};
use model::{DnodeId, Error, Result, VgroupId, error};

use crate::statement::{StatementContext, resolve};
use syntax::kill::{self, Target};
use syntax::statement::{ClusterStatement, DnodeName};

/// Runs a cluster management statement and returns its command tag.
pub(crate) async fn change_cluster(context: &mut StatementContext, statement: &ClusterStatement) -> Result<String> {
    let change = match statement {
        ClusterStatement::DropDnode { dnode, force } => {
            CatalogChange::DropDnode { dnode: resolve_dnode(context, dnode).await?, force: *force, automatic: false }
        }
        ClusterStatement::DropMnode { dnode } => CatalogChange::DropMnode(DnodeId(*dnode)),
        ClusterStatement::Redistribute { vgroup, dnodes } => CatalogChange::Redistribute {
            vgroup: VgroupId(*vgroup),
            dnodes: dnodes.iter().copied().map(DnodeId).collect(),
        },
        ClusterStatement::Split { vgroup } => CatalogChange::Split(VgroupId(*vgroup)),
        ClusterStatement::Balance => CatalogChange::Balance,
        ClusterStatement::Restore { vgroups } => {
            force_quorum_recovery(context, vgroups).await?;
            return Ok(statement.command_tag().to_owned());
        }
        ClusterStatement::KillTransaction(id) => CatalogChange::KillTransaction(*id),
        ClusterStatement::Kill(target) => {
            run_kill(context, *target).await?;
            return Ok(statement.command_tag().to_owned());
        }
        ClusterStatement::BalanceLeaders { database } => {
            let database = match database {
                Some(name) => Some(resolve::database(context.plane(), name).await?.id),
                None => None,
            };
            context.engine.plane.admin(Command::BalanceLeaders(database)).await?;
            return Ok(statement.command_tag().to_owned());
        }
    };
    context.engine.plane.change_catalog(change).await?;
    Ok(statement.command_tag().to_owned())
}

/// Forces quorum recovery for each of `vgroups`, giving up its permanently lost replicas, and reports what may have
/// been lost. An error for one vgroup does not stop the others.
async fn force_quorum_recovery(context: &mut StatementContext, vgroups: &[u32]) -> Result<()> {
    let plane = Arc::clone(&context.engine.plane);
    let changes = vgroups.iter().map(|vgroup| plane.change_catalog(CatalogChange::AcceptLoss(VgroupId(*vgroup))));
    let restored = join_all(changes).await;
    let catalog = plane.catalog();
    for (vgroup, restored) in vgroups.iter().zip(&restored) {
        let prefix = format!("vgroup {vgroup} ");
        let is_about_vgroup = |alert: &&Alert| alert.name == "restored" && alert.message.starts_with(&prefix);
        if let (Ok(_), Some(alert)) = (restored, catalog.work.alerts.iter().rfind(is_about_vgroup)) {
            context.notice("00000", alert.message.clone());
        }
    }
    restored.into_iter().try_for_each(|outcome| outcome.map(drop))
}

async fn run_kill(context: &StatementContext, target: Target) -> Result<()> {
    let Target { dnode, backend, what } = target;
    let plane = &context.engine.plane;
    let connections = match plane.admin(Command::Connections).await? {
        Reply::Connections(connections) => connections,
        other => {
            return Err(Error::internal(format!("unexpected reply to a request for the connections: {other:?}")));
        }
    };
    let Some(other) = connections.iter().find(|connection| (connection.dnode, connection.backend) == (dnode, backend))
    else {
        return Err(error!(UndefinedObject, "the connection does not exist on any reachable dnode")
            .with_hint("See SHOW CONNECTIONS and SHOW DNODES"));
    };
    kill::check_privilege(&plane.catalog(), &context.login.user, &other.user, what)?;
    plane.admin(Command::Stop { dnode, backend, what }).await.map(drop)
}

/// Resolves a dnode given by id or by endpoint.
async fn resolve_dnode(context: &StatementContext, name: &DnodeName) -> Result<DnodeId> {
    let endpoint = match name {
        DnodeName::Id(id) => return Ok(DnodeId(*id)),
        DnodeName::Endpoint(endpoint) => endpoint,
    };
    let catalog = context.engine.plane.refresh().await?;
    let found = catalog.dnodes.values().find(|dnode| dnode.endpoint == *endpoint);
    found.map(|dnode| dnode.id).ok_or_else(|| {
        error!(UndefinedObject, "dnode \"{endpoint}\" does not exist").with_hint("SHOW DNODES lists all dnodes")
    })
}
