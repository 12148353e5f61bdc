//! Tests every catalog change and its errors, with the golden scripts in `testscripts/catalog`.

use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use goldenscript::{ArgumentConsumer, Command, Context, Runner};
use model::catalog::{CatalogChange, RelationChange, Replica, User};
use model::options::DatabaseOptions;
use model::schema::{Column, Relation, RelationKind};
use model::{Catalog, ColumnId, DataType, DatabaseId, DnodeId, Precision, Suid, VgroupId};

/// Runs a script against one catalog. The timestamp of each change is the number of earlier changes.
#[derive(Default)]
struct CatalogRunner {
    catalog: Catalog,
    changes: i64,
}

fn parse_data_type(text: &str) -> Result<DataType, String> {
    let (name, arguments) = text.split_once('(').unwrap_or((text, ""));
    let numbers: Vec<u32> =
        arguments.trim_end_matches(')').split(',').filter_map(|number| number.trim().parse().ok()).collect();
    let first = numbers.first().copied().unwrap_or(0);
    Ok(match name {
        "timestamp" => DataType::Timestamp,
        "int" => DataType::Int,
        "double" => DataType::Double,
        "varchar" => DataType::Varchar(first),
        "nchar" => DataType::NChar(first),
        "json" => DataType::Json,
        "text" => DataType::Text,
        "decimal" => DataType::Decimal(first as u8, numbers[1] as i8),
        other => return Err(format!("unknown type {other}")),
    })
}

/// Parses a column list such as `name type; name type not_null; n*int`. The last form creates n columns.
fn parse_columns(text: &str) -> Result<Vec<Column>, String> {
    let mut columns = Vec::new();
    for part in text.split(';').map(str::trim).filter(|part| !part.is_empty()) {
        if let Some((count, kind)) = part.split_once('*') {
            let first = columns.len();
            let kind = parse_data_type(kind)?;
            let count: usize = count.parse().map_err(|_| format!("bad count {count}"))?;
            columns.extend((first..first + count).map(|at| Column::new(ColumnId(0), format!("c{at}"), kind)));
            continue;
        }
        let mut words = part.split(' ');
        let name = words.next().unwrap_or_default();
        let kind = words.next().unwrap_or_default();
        let mut column = Column::new(ColumnId(0), name, parse_data_type(kind)?);
        column.nullable = words.next() != Some("not_null");
        columns.push(column);
    }
    Ok(columns)
}

impl CatalogRunner {
    fn database(&self, name: &str) -> DatabaseId {
        self.catalog.database(name).map_or(DatabaseId(999), |database| database.id)
    }

    fn relation(&self, path: &str) -> Option<&Relation> {
        let (database, name) = path.split_once('.')?;
        self.catalog.database(database)?.relations.get(name).map(std::convert::AsRef::as_ref)
    }

    fn column(&self, path: &str, name: &str) -> ColumnId {
        let relation = self.relation(path);
        let found = relation.and_then(|relation| relation.column(name).or_else(|| relation.tag(name)));
        found.map_or(ColumnId(999), |column| column.id)
    }

    fn parse_change(&self, command: &Command) -> Result<Option<CatalogChange>, Box<dyn Error>> {
        let mut args = command.consume_args();
        let name = args.next_pos().unwrap_or_default().to_owned();
        let change = match command.name.as_str() {
            "found" => CatalogChange::Found { cluster_id: 42, endpoint: "a:6030".to_owned(), support_vnodes: 8 },
            "raise-level" => CatalogChange::RaiseLevel {
                level: model::feature_level::RELEASE_2_0,
                known_by: self.catalog.dnodes.keys().copied().collect(),
            },
            "create-database" => CatalogChange::CreateDatabase {
                if_not_exists: args.take_key("if_not_exists").is_some(),
                options: parse_options(DatabaseOptions::default(), &mut args)?,
                name,
            },
            "alter-database" => {
                let database = self.database(&name);
                let old = self.catalog.database(&name).map(|database| database.options.clone()).unwrap_or_default();
                CatalogChange::AlterDatabase { database, options: parse_options(old, &mut args)? }
            }
            "drop-database" => CatalogChange::DropDatabase { database: self.database(&name) },
            "create" => self.parse_create(&name, &mut args)?,
            "alter" => CatalogChange::AlterRelation {
                suid: self.relation(&name).map_or(Suid(999), |relation| relation.suid),
                version: match args.take_key("version") {
                    Some(version) => version.parse()?,
                    None => self.relation(&name).map_or(0, |relation| relation.version),
                },
                change: self.parse_alter(&name, &mut args)?,
            },
            "drop" => CatalogChange::DropRelation { suid: self.relation(&name).map_or(Suid(999), |found| found.suid) },
            "create-view" | "drop-view" => {
                let (database, view) = name.split_once('.').ok_or("a view is database.name")?;
                let database = self.database(database);
                let view = view.to_owned();
                if command.name == "create-view" {
                    let or_replace = args.take_key("or_replace").is_some();
                    CatalogChange::CreateView { database, name: view, query: "select 1".to_owned(), or_replace }
                } else {
                    CatalogChange::DropView { database, name: view }
                }
            }
            "put-user" => {
                let create = args.take_key("create").is_some();
                let enabled = args.take_key("disabled").is_none();
                let superuser = args.take_key("superuser").is_some();
                let user =
                    User { name, password: None, superuser, enabled, sysinfo: true, createdb: false, created_ms: 0 };
                CatalogChange::PutUser { user, create }
            }
            "drop-user" => CatalogChange::DropUser { name },
            "create-dnode" => CatalogChange::CreateDnode { endpoint: name, support_vnodes: 8 },
            "join" => {
                let uuid = args.take_key("uuid").unwrap_or("7").parse()?;
                let support_vnodes = if args.take_key("arbitrator").is_some() { 0 } else { 8 };
                CatalogChange::Join { endpoint: name, support_vnodes, uuid }
            }
            "create-mnode" => CatalogChange::CreateMnode { dnode: DnodeId(name.parse()?) },
            "take-writer" => CatalogChange::TakeWriter,
            "take-serials" => CatalogChange::TakeSerials {
                suid: self.relation(&name).map_or(Suid(999), |relation| relation.suid),
                column: self.column(&name, args.take_key("column").unwrap_or_default()),
                floor: args.take_key("floor").unwrap_or("1").parse()?,
                count: args.take_key("count").unwrap_or("1").parse()?,
            },
            other => match parse_placement_change(other, &name, &mut args)? {
                Some(change) => change,
                None => return Ok(None),
            },
        };
        args.reject_next()?;
        Ok(Some(change))
    }

    fn parse_create(&self, path: &str, args: &mut ArgumentConsumer<'_>) -> Result<CatalogChange, Box<dyn Error>> {
        let (database, name) = path.split_once('.').ok_or("a relation is database.name")?;
        let kind = match args.take_key("kind").unwrap_or("super") {
            "super" => RelationKind::Super,
            "normal" => RelationKind::Normal,
            _ => RelationKind::Plain,
        };
        let key = args.take_key("key").map(|key| key.split(',').map(str::parse).collect::<Result<_, _>>());
        Ok(CatalogChange::CreateRelation {
            database: self.database(database),
            name: if name == "long" { "x".repeat(193) } else { name.to_owned() },
            kind,
            columns: parse_columns(args.take_key("columns").unwrap_or_default())?,
            tags: parse_columns(args.take_key("tags").unwrap_or_default())?,
            primary_key: key.transpose()?.unwrap_or_default(),
            comment: None,
            if_not_exists: args.take_key("if_not_exists").is_some(),
        })
    }

    fn parse_alter(&self, path: &str, args: &mut ArgumentConsumer<'_>) -> Result<RelationChange, Box<dyn Error>> {
        let (what, value) = args.next_key().ok_or("what to alter")?;
        let one = |text: &str| parse_columns(text).map(|mut columns| columns.remove(0));
        let known = |text: &str| one(text).map(|column| Column { id: self.column(path, &column.name), ..column });
        let renamed = |text: &str| {
            let (old, new) = text.split_once('>').unwrap_or((text, ""));
            (self.column(path, old), new.to_owned())
        };
        Ok(match what {
            "add" => RelationChange::AddColumn(one(value)?),
            "drop" => RelationChange::DropColumn(self.column(path, value)),
            "modify" => RelationChange::ModifyColumn(known(value)?),
            "rename" => {
                let (id, name) = renamed(value);
                RelationChange::RenameColumn(id, name)
            }
            "add_tag" => RelationChange::AddTag(one(value)?),
            "drop_tag" => RelationChange::DropTag(self.column(path, value)),
            "modify_tag" => RelationChange::ModifyTag(known(value)?),
            "rename_tag" => {
                let (id, name) = renamed(value);
                RelationChange::RenameTag(id, name)
            }
            "comment" => RelationChange::Comment(Some(value.to_owned())),
            "to" => RelationChange::Rename(value.to_owned()),
            other => return Err(format!("unknown change {other}").into()),
        })
    }

    /// Formats the transactions, moves, dnodes and alerts of the catalog.
    fn format_activity(&self) -> String {
        let work = &self.catalog.work;
        let mut text = String::new();
        for (id, transaction) in &work.transactions {
            let killed = if transaction.killed { " killed" } else { "" };
            let _ = writeln!(text, "transaction {id} {:?}{killed}", transaction.purpose);
        }
        for (vgroup, running_move) in &work.moves {
            let (target, created): (Vec<String>, Vec<String>) = (
                running_move.target.iter().map(format_replica).collect(),
                running_move.created.iter().map(format_replica).collect(),
            );
            let _ = writeln!(
                text,
                "{vgroup} of {} to {} made {}",
                running_move.transaction,
                target.join(" "),
                created.join(" ")
            );
        }
        let _ = writeln!(text, "dnodes {:?} mnodes {:?}", ids(&self.catalog.dnodes), ids(&self.catalog.mnodes));
        let _ = writeln!(text, "dropped {:?} silent {:?}", ids(&work.dropped), ids(&work.unreachable));
        for alert in &work.alerts {
            let _ = writeln!(text, "alert {} {}", alert.name, alert.message);
        }
        text
    }

    /// Runs `lighten 2=100 3=50 apart=10`, which shows the vgroup that would move given these sizes.
    fn plan_move_by_size(&self, command: &Command) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let apart = args.take_key("apart").unwrap_or("0").parse()?;
        let mut sizes = std::collections::BTreeMap::new();
        while let Some((vgroup, size)) = args.next_key() {
            sizes.insert(VgroupId(vgroup.parse()?), size.parse()?);
        }
        Ok(format!("{:?}", super::placement::plan_move_by_size(&self.catalog, &sizes, apart)))
    }

    fn format_catalog(&self) -> String {
        let mut text = String::new();
        for database in self.catalog.databases.values() {
            let _ = writeln!(text, "{} {}", database.id, database.name);
            for vgroup in &database.vgroups {
                let vgroup = &self.catalog.vgroups[vgroup];
                let replicas: Vec<String> = vgroup.replicas.iter().map(format_replica).collect();
                let first = vgroup.hash_begin;
                let last = vgroup.hash_end;
                let _ = writeln!(text, "  {} {first:08x}-{last:08x} {}", vgroup.id, replicas.join(" "));
            }
            for relation in database.relations.values() {
                let list = |columns: &[Column]| {
                    let one = |column: &Column| {
                        let null = if column.nullable { "" } else { " not null" };
                        format!("{} {} {}{null}", column.id, column.name, column.data_type)
                    };
                    columns.iter().map(one).collect::<Vec<_>>().join(", ")
                };
                let columns = list(&relation.columns);
                let tags = list(&relation.tags);
                let _ = write!(text, "  {} {:?} {} v{}", relation.suid, relation.kind, relation.name, relation.version);
                let _ = writeln!(text, " ({columns}) tags ({tags}) key {:?}", relation.primary_key);
            }
            for view in database.views.values() {
                let _ = writeln!(text, "  {} view {}", view.suid, view.name);
            }
        }
        text
    }
}

/// Formats a replica as `r5@d1`, a witness as `w6@d3`, and the survivor of a forced quorum recovery as `r5'@d1`.
fn format_replica(replica: &Replica) -> String {
    let kind = if replica.is_witness() { "w" } else { "r" };
    let lives = "'".repeat((replica.id / Replica::RECOVERY_STEP) as usize);
    format!("{kind}{}{lives}@{}", (replica.id % Replica::RECOVERY_STEP) & !Replica::WITNESS, replica.dnode)
}

/// Parses the commands that change membership or placement.
fn parse_placement_change(
    command: &str,
    name: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<Option<CatalogChange>, Box<dyn Error>> {
    Ok(Some(match command {
        "drop-mnode" => CatalogChange::DropMnode(DnodeId(name.parse()?)),
        "drop-dnode" => {
            let force = args.take_key("force").is_some();
            let automatic = args.take_key("automatic").is_some();
            CatalogChange::DropDnode { dnode: DnodeId(name.parse()?), force, automatic }
        }
        "gone" => CatalogChange::DnodeGone(DnodeId(name.parse()?)),
        "silent" => CatalogChange::DnodeSilent(DnodeId(name.parse()?)),
        "heard" => CatalogChange::DnodeHeard(DnodeId(name.parse()?)),
        "redistribute" => {
            let dnodes = args.take_key("to").unwrap_or_default().split(',');
            let dnodes = dnodes.map(|dnode| dnode.parse().map(DnodeId)).collect::<Result<_, _>>()?;
            CatalogChange::Redistribute { vgroup: VgroupId(name.parse()?), dnodes }
        }
        "balance" => CatalogChange::Balance,
        "leader-zone" => {
            let zone = args.take_key("name").unwrap_or_default().to_owned();
            CatalogChange::LeaderZone { database: DatabaseId(name.parse()?), zone }
        }
        "split" => CatalogChange::Split(VgroupId(name.parse()?)),
        "split-ready" => CatalogChange::SplitReady {
            vgroup: VgroupId(name.parse()?),
            transaction: args.take_key("transaction").unwrap_or("1").parse()?,
            replica: args.take_key("replica").unwrap_or_default().parse()?,
        },
        "zone" => {
            let zone = args.take_key("name").unwrap_or_default().to_owned();
            CatalogChange::SetZone { dnode: DnodeId(name.parse()?), zone }
        }
        "accept-loss" => CatalogChange::AcceptLoss(VgroupId(name.parse()?)),
        "outlive" => {
            let replica = args.take_key("replica").unwrap_or_default().parse()?;
            CatalogChange::Outlive { vgroup: VgroupId(name.parse()?), replica }
        }
        "done" => {
            let transaction = args.take_key("transaction").unwrap_or("1").parse()?;
            CatalogChange::MoveDone { vgroup: VgroupId(name.parse()?), transaction }
        }
        "kill" => CatalogChange::KillTransaction(name.parse()?),
        _ => return Ok(None),
    }))
}

fn ids<T>(by_dnode: &std::collections::BTreeMap<DnodeId, T>) -> Vec<u32> {
    by_dnode.keys().map(|dnode| dnode.0).collect()
}

fn parse_options(
    mut options: DatabaseOptions,
    args: &mut ArgumentConsumer<'_>,
) -> Result<DatabaseOptions, Box<dyn Error>> {
    while let Some((key, value)) = args.next_key() {
        match key {
            "vgroups" => options.vgroups = value.parse()?,
            "replica" => options.replica = value.parse()?,
            "keep" => {
                let minutes: Vec<u32> = value.split(',').map(str::parse).collect::<Result<_, _>>()?;
                options.keep_minutes = [minutes[0], minutes[1], minutes[2]];
            }
            "duration" => options.duration_minutes = value.parse()?,
            "precision" => options.precision = Precision::Micro,
            "wal_level" => options.wal_level = value.parse()?,
            "single_stable" => options.single_stable = true,
            other => return Err(format!("unknown option {other}").into()),
        }
    }
    Ok(options)
}

impl Runner for CatalogRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, _context: &Context) -> Result<String, Box<dyn Error>> {
        if command.name == "show" {
            return Ok(self.format_catalog());
        }
        if command.name == "work" {
            return Ok(self.format_activity());
        }
        if command.name == "lighten" {
            return self.plan_move_by_size(command);
        }
        let change = self.parse_change(command)?.ok_or_else(|| format!("unknown command {}", command.name))?;
        let before = self.catalog.clone();
        match super::apply(&before, &change, self.changes) {
            Ok((catalog, defined)) => {
                self.changes += 1;
                self.catalog = catalog;
                Ok(format!("{defined:?}"))
            }
            Err(error) => Err(format!("{} {error}", error.state().code()).into()),
        }
    }
}

#[test]
fn catalog_golden_scripts() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts/catalog");
    let mut ran = 0;
    for entry in std::fs::read_dir(scripts).expect("the scripts are in the repository") {
        let path = entry.expect("readable").path();
        goldenscript::run(&mut CatalogRunner::default(), &path)
            .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        ran += 1;
    }
    assert!(ran >= 4, "only {ran} scripts were found");
}
