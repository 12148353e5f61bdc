//! SET, RESET, DISCARD and SHOW for settings, and TDengine's SHOW and DESCRIBE statements, which query the catalogs.

mod columns;

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Field;
use model::ddl_log::DdlFilter;
use model::{Result, fail};
use sqlparser::ast;

use super::execute::{text_columns, text_rows};
use super::resolve::{self, Object};
use super::{Rows, Session};
use crate::catalogs::backups;
use crate::catalogs::definitions::DefinitionWriter;
use crate::catalogs::{self, CatalogContext, recovery};
use syntax::pgtype::OutputColumn;
use syntax::statement::{Show, Statement};

impl Session {
    /// Runs SET. Outside a transaction, SET LOCAL only validates the value and warns.
    pub(super) fn set(&mut self, name: &str, values: Option<&[String]>, local: bool) -> Result<String> {
        if local && !self.transaction.holds() {
            self.warn("25P01", "SET LOCAL can only be used in transaction blocks");
            // Report an invalid name or value anyway.
            self.settings.now().as_ref().clone().set_list(name, values, true)?;
            return Ok("SET".to_owned());
        }
        self.settings.change(|settings| settings.set_list(name, values, local))?;
        Ok("SET".to_owned())
    }

    /// Runs RESET. RESET ALL also undoes USE, because connection poolers send it between two clients and expect it to
    /// restore the whole session, as it does in PostgreSQL.
    pub(super) fn reset(&mut self, name: &str) -> Result<String> {
        if name.eq_ignore_ascii_case("all") {
            self.settings.change(|settings| {
                settings.reset_all();
                Ok(())
            })?;
            self.database.clone_from(&self.home);
        } else {
            self.settings.change(|settings| settings.reset(name))?;
        }
        Ok("RESET".to_owned())
    }

    /// Runs DISCARD. Only DISCARD ALL has an effect.
    pub(super) fn discard(&mut self, what: &str) -> Result<String> {
        match what.to_ascii_uppercase().as_str() {
            "ALL" => {
                if self.transaction.holds() {
                    fail!(ActiveSqlTransaction, "DISCARD ALL cannot run inside a transaction block");
                }
                self.cursors.clear();
                self.prepared.clear();
                self.reset("all")?;
                Ok("DISCARD ALL".to_owned())
            }
            "PLANS" => Ok("DISCARD PLANS".to_owned()),
            "SEQUENCES" => Ok("DISCARD SEQUENCES".to_owned()),
            _ => Ok("DISCARD TEMP".to_owned()),
        }
    }

    /// Returns the result columns of SHOW for a setting, or of SHOW ALL.
    pub(super) fn setting_columns(&self, name: &str) -> Arc<[OutputColumn]> {
        if name.eq_ignore_ascii_case("all") {
            ["name", "setting", "description"].iter().flat_map(|name| text_columns(name).to_vec()).collect()
        } else {
            text_columns(spelling(name))
        }
    }

    /// Runs SHOW for a setting, or SHOW ALL.
    pub(super) fn show_setting(&self, name: &str) -> Result<Rows> {
        if name.eq_ignore_ascii_case("all") {
            let settings = self.settings.now();
            let all = settings.all().into_iter().map(|(name, value, text)| vec![Some(name), Some(value), Some(text)]);
            return text_rows(&["name", "setting", "description"], all.collect(), "SHOW");
        }
        let value = self.setting(name).ok_or_else(|| crate::settings::unknown(name))?;
        text_rows(&[spelling(name)], vec![vec![Some(value)]], "SHOW")
    }

    /// Returns the value of a setting as SHOW prints it: the session's value, or else the default from `pg_settings`.
    fn setting(&self, name: &str) -> Option<String> {
        let known = || catalogs::statics::default_setting(name).map(str::to_owned);
        self.settings.now().shown(name).or_else(known)
    }

    /// Returns the result columns of a SHOW or DESCRIBE statement, without running its query.
    pub(super) async fn show_columns(&self, statement: &Statement) -> Result<Arc<[OutputColumn]>> {
        if let Statement::Show(Show::ArchivedDdl(_)) = statement {
            return Ok(columns_of(&recovery::ddl_batch(&[])?));
        }
        match self.shown(statement).await? {
            Shown::Rows(batch) => Ok(columns_of(&batch)),
            Shown::Query(query) => Ok(self.plan(&query, &[]).await?.columns),
        }
    }

    /// Runs one of TDengine's SHOW or DESCRIBE statements.
    pub(super) async fn show(&self, statement: &Statement) -> Result<Rows> {
        match self.shown(statement).await? {
            Shown::Rows(batch) => Ok(Rows {
                columns: columns_of(&batch),
                schema: batch.schema(),
                stream: Box::pin(futures::stream::iter([Ok(batch)])),
                tag: "SHOW",
                binary: false,
            }),
            Shown::Query(query) => Ok(Rows { tag: "SHOW", ..self.run_query(&query, Vec::new()).await? }),
        }
    }

    async fn shown(&self, statement: &Statement) -> Result<Shown> {
        let show = match statement {
            Statement::Describe(name) => return self.describe_columns(name).await.map(Shown::Rows),
            Statement::Show(show) => show,
            other => fail!(InternalError, "{other:?} is not a SHOW statement"),
        };
        let writer = DefinitionWriter {
            reader: self.parser_options(),
            tdengine_results: self.settings.now().tdengine_results(),
        };
        Ok(Shown::Rows(match show {
            Show::CreateTable(name) => {
                let found = resolve::table(self.plane(), &self.database, name).await?;
                match &found.object {
                    Object::Table(table) => {
                        let lifetime =
                            self.plane().catalog().presets.lifetime(found.database.id, found.relation()?.suid);
                        writer.show_table(table, lifetime)?
                    }
                    Object::View(view) => writer.show_view(view)?,
                }
            }
            Show::Backups(url) => {
                self.check_privilege(statement)?;
                backups::stored(self.plane(), url).await?
            }
            Show::WalArchive => {
                self.check_privilege(statement)?;
                backups::archives(self.plane(), chrono::Utc::now().timestamp_millis()).await?
            }
            Show::ArchivedDdl(show) => {
                self.check_privilege(statement)?;
                let since_ms = self.milliseconds(show.since.as_ref())?;
                recovery::archived_ddl(self.plane(), DdlFilter { since_ms, ..show.filter.clone() }).await?
            }
            Show::BackupSchedules => {
                self.check_privilege(statement)?;
                recovery::schedules(&self.plane().catalog(), self.now_us() / 1000)?
            }
            Show::CreateDatabase(name) if catalogs::is_system_schema(name) => writer.show_system_database(name)?,
            Show::CreateDatabase(name) => {
                let database = resolve::database(self.plane(), name).await?;
                writer.show_database(&database, &self.plane().catalog())?
            }
            Show::CreateView(name) => {
                let found = resolve::table(self.plane(), &self.database, name).await?;
                let Object::View(view) = &found.object else {
                    fail!(WrongObjectType, "\"{}\" is not a view", name.name);
                };
                writer.show_view(view)?
            }
            other => return self.shown_by_query(other).await,
        }))
    }

    async fn shown_by_query(&self, show: &Show) -> Result<Shown> {
        if let Show::Indexes(table) = show {
            resolve::table(self.plane(), &self.database, table).await?;
        }
        if let Some(database) = shown_database(show).filter(|name| !catalogs::is_system_schema(name)) {
            resolve::database(self.plane(), database).await?;
        }
        let Some(text) = catalogs::show::show(show, &self.catalog_context())? else {
            fail!(FeatureNotSupported, "SHOW {show:?} is not supported");
        };
        super::queries::own_query(&text).map(Shown::Query)
    }

    /// Returns the context in which this session reads the system catalogs.
    pub(super) fn catalog_context(&self) -> CatalogContext {
        let plane = self.engine.plane.clone();
        let mut context = CatalogContext::new(plane.catalog(), plane, &self.database, &self.login.user);
        context.settings = self.settings.clone();
        context.objects = Some(Arc::clone(&self.objects));
        context.backend = self.login.backend;
        context.address.clone_from(&self.login.address);
        context.now_us = self.now_us();
        context.started_ms = self.engine.started_ms;
        context.variables = self.engine.variables.get().cloned();
        context.observer = self.engine.observer.get().cloned();
        context
    }
}

/// The source of a SHOW statement's result.
enum Shown {
    /// Rows that have already been computed.
    Rows(RecordBatch),
    /// A query on the system catalogs.
    Query(Box<ast::Query>),
}

fn columns_of(batch: &RecordBatch) -> Arc<[OutputColumn]> {
    let column = |field: &Arc<Field>| OutputColumn {
        name: field.name().clone(),
        pg_type: syntax::pgtype::PgType::of(field),
        typmod: -1,
        table_oid: 0,
        attnum: 0,
    };
    batch.schema().fields().iter().map(column).collect()
}

/// Returns the database that a SHOW statement refers to, if any.
fn shown_database(show: &Show) -> Option<&str> {
    match show {
        Show::Tables(_, database, _)
        | Show::Stables(database, _)
        | Show::Views(database, _)
        | Show::Vgroups(database)
        | Show::Alive(database) => database.as_deref(),
        _ => None,
    }
}

/// Returns a setting's name with PostgreSQL's capitalization.
fn spelling(name: &str) -> &str {
    crate::settings::SETTINGS
        .iter()
        .find(|setting| setting.name.eq_ignore_ascii_case(name))
        .map_or(name, |setting| setting.name)
}
