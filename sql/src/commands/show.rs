//! SET, RESET, DISCARD and SHOW for settings, and TDengine's SHOW and DESCRIBE statements, which query the catalogs.

mod columns;

use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Field;
use model::access::Privileges;
use model::ddl_log::DdlFilter;
use model::{Result, fail};
use sqlparser::ast;

use super::objects::temporary;
use crate::session::execute::{text_columns, text_rows};
use crate::session::{Rows, Session};
use crate::statement::resolve::{self, TableOrView};
use sql_context::access::Need;
use sql_context::catalogs::show::backups;
use sql_context::catalogs::show::recovery;
use sql_context::catalogs::show::show_create::DefinitionWriter;
use sql_context::catalogs::{self, CatalogContext};
use syntax::pgtype::OutputColumn;
use syntax::statement::{Show, Statement};

impl Session {
    /// Runs SET. Outside a transaction, SET LOCAL only validates the value and warns.
    pub(crate) async fn set(&mut self, name: &str, values: Option<&[String]>, local: bool) -> Result<String> {
        if name == "role" && self.settings.snapshot().as_ref().clone().set_list(name, values, true).is_err() {
            // The role may just have been granted through another dnode.
            self.plane().refresh().await?;
        }
        if local && !self.transaction.is_open() {
            self.warn("25P01", "SET LOCAL can only be used in transaction blocks");
            // Report an invalid name or value anyway.
            self.settings.snapshot().as_ref().clone().set_list(name, values, true)?;
            return Ok("SET".to_owned());
        }
        self.settings.update(|settings| settings.set_list(name, values, local))?;
        values.into_iter().flatten().for_each(|value| self.warn_about_isolation(name, value));
        Ok("SET".to_owned())
    }

    /// Runs RESET. RESET ALL also undoes USE, because connection poolers send it between two clients and expect it to
    /// restore the whole session, as it does in PostgreSQL.
    pub(crate) fn reset(&mut self, name: &str) -> Result<String> {
        if name.eq_ignore_ascii_case("all") {
            self.settings.update(|settings| {
                settings.reset_all();
                Ok(())
            })?;
            self.database.clone_from(&self.login_database);
        } else {
            self.settings.update(|settings| settings.reset(name))?;
        }
        Ok("RESET".to_owned())
    }

    /// Runs DISCARD. DISCARD PLANS has no effect.
    pub(crate) async fn discard(&mut self, what: &str) -> Result<String> {
        match what.to_ascii_uppercase().as_str() {
            "ALL" => {
                if self.transaction.is_open() {
                    fail!(ActiveSqlTransaction, "DISCARD ALL cannot run inside a transaction block");
                }
                self.catalog_context().queue_channel_command(syntax::statement::ChannelCommand::Unlisten(None))?;
                self.cursors.clear();
                self.prepared.clear();
                drop(self.locks.unlock_all_advisory());
                self.sequences.discard();
                temporary::discard(self).await?;
                self.reset("all")?;
                self.reset("role")?;
                Ok("DISCARD ALL".to_owned())
            }
            "PLANS" => Ok("DISCARD PLANS".to_owned()),
            "SEQUENCES" => {
                self.sequences.discard();
                Ok("DISCARD SEQUENCES".to_owned())
            }
            _ => temporary::discard(self).await.map(|()| "DISCARD TEMP".to_owned()),
        }
    }

    /// Returns the result columns of SHOW for a setting, or of SHOW ALL.
    pub(crate) fn setting_columns(&self, name: &str) -> Arc<[OutputColumn]> {
        if name.eq_ignore_ascii_case("all") {
            ["name", "setting", "description"].iter().flat_map(|name| text_columns(name).to_vec()).collect()
        } else {
            text_columns(canonical_name(name))
        }
    }

    /// Runs SHOW for a setting, or SHOW ALL.
    pub(crate) fn show_setting(&self, name: &str) -> Result<Rows> {
        if name.eq_ignore_ascii_case("all") {
            let settings = self.settings.snapshot();
            let all = settings.all().into_iter().map(|(name, value, text)| vec![Some(name), Some(value), Some(text)]);
            return text_rows(&["name", "setting", "description"], all.collect(), "SHOW");
        }
        let value = self.setting(name).ok_or_else(|| sql_context::settings::unknown_setting(name))?;
        text_rows(&[canonical_name(name)], vec![vec![Some(value)]], "SHOW")
    }

    /// Returns the value of a setting as SHOW prints it: the session's value, or else the default from `pg_settings`.
    fn setting(&self, name: &str) -> Option<String> {
        let known = || catalogs::static_rows::default_setting(name).map(str::to_owned);
        self.settings.snapshot().display_value(name).or_else(known)
    }

    /// Returns the result columns of a SHOW or DESCRIBE statement, without running its query.
    pub(crate) async fn show_columns(&self, statement: &Statement) -> Result<Arc<[OutputColumn]>> {
        if let Statement::Show(Show::ArchivedDdl(_)) = statement {
            return Ok(output_columns(&recovery::ddl_batch(&[])?));
        }
        match self.resolve_show(statement).await? {
            ShowSource::Rows(batch) => Ok(output_columns(&batch)),
            ShowSource::Query(query) => Ok(self.plan(&query, &[]).await?.columns),
        }
    }

    /// Runs one of TDengine's SHOW or DESCRIBE statements.
    pub(crate) async fn show(&self, statement: &Statement) -> Result<Rows> {
        match self.resolve_show(statement).await? {
            ShowSource::Rows(batch) => Ok(Rows {
                columns: output_columns(&batch),
                schema: batch.schema(),
                stream: Box::pin(futures::stream::iter([Ok(batch)])),
                tag: "SHOW",
                binary: false,
            }),
            ShowSource::Query(query) => Ok(Rows { tag: "SHOW", ..self.run_query(&query, Vec::new()).await? }),
        }
    }

    async fn resolve_show(&self, statement: &Statement) -> Result<ShowSource> {
        let show = match statement {
            Statement::Describe(name) => return self.describe_columns(name).await.map(ShowSource::Rows),
            Statement::Show(show) => show,
            other => fail!(InternalError, "{other:?} is not a SHOW statement"),
        };
        let writer = DefinitionWriter {
            parser_options: self.parser_options(),
            tdengine_results: self.settings.snapshot().tdengine_results(),
        };
        Ok(ShowSource::Rows(match show {
            Show::CreateTable(name) => {
                let mut found =
                    resolve::table(self.plane(), &self.name_scope(), name, Need::Any(Privileges::ALL)).await?;
                // The definition of a child table has its tags.
                if matches!(found.object, TableOrView::Table(model::schema::Table::Child(_))) {
                    self.authorizer().require_also(Privileges::SELECT, &mut found).await?;
                }
                match &found.object {
                    TableOrView::Table(table) => {
                        let lifetime =
                            self.plane().catalog().presets.lifetime(found.database.id, found.relation()?.suid);
                        writer.show_table(&found.database, table, lifetime)?
                    }
                    TableOrView::View(view) => writer.show_view(view)?,
                }
            }
            Show::Backups(url) => backups::show_backups(self.plane(), url).await?,
            Show::WalArchive => backups::show_wal_archive(self.plane(), chrono::Utc::now().timestamp_millis()).await?,
            Show::ArchivedDdl(show) => {
                let since_ms = self.parse_time_ms(show.since.as_ref())?;
                recovery::show_archived_ddl(self.plane(), DdlFilter { since_ms, ..show.filter.clone() }).await?
            }
            Show::BackupSchedules => recovery::show_schedules(&self.plane().catalog(), self.now_us() / 1000)?,
            Show::CreateDatabase(name) if catalogs::is_system_schema(name) => writer.show_system_database(name)?,
            Show::CreateDatabase(name) => {
                let database = resolve::database(self.plane(), name).await?;
                let context = self.catalog_context();
                if !catalogs::visibility::is_database_listed(&context, &database) {
                    fail!(InsufficientPrivilege, "permission denied for database {name}");
                }
                writer.show_database(&database, &context.catalog, catalogs::visibility::can_monitor(&context))?
            }
            Show::CreateView(name) => {
                let found = resolve::table(self.plane(), &self.name_scope(), name, Need::Any(Privileges::ALL)).await?;
                let TableOrView::View(view) = &found.object else {
                    fail!(WrongObjectType, "\"{}\" is not a view", name.name);
                };
                writer.show_view(view)?
            }
            other => return self.show_as_query(other).await,
        }))
    }

    async fn show_as_query(&self, show: &Show) -> Result<ShowSource> {
        if let Show::Indexes(table) = show {
            resolve::table(self.plane(), &self.name_scope(), table, Need::Any(Privileges::ALL)).await?;
        }
        if let Some(database) = target_database(show).filter(|name| !catalogs::is_system_schema(name)) {
            resolve::database(self.plane(), database).await?;
        }
        let Some(text) = catalogs::show::translate_show(show, &self.catalog_context())? else {
            fail!(FeatureNotSupported, "SHOW {show:?} is not supported");
        };
        crate::statement::internal_queries::parse_internal_query(&text).map(ShowSource::Query)
    }

    /// Returns the context in which this session reads the system catalogs.
    pub(crate) fn catalog_context(&self) -> CatalogContext {
        let plane = self.shared_plane();
        let mut context = CatalogContext::new(plane.catalog(), plane, &self.database, self.current_user());
        context.missing_privileges = Arc::clone(&self.engine.missing_privileges);
        context.settings = self.settings.clone();
        context.objects = Some(Arc::clone(&self.objects));
        context.search_path = self.search_path();
        context.sequences = Some(self.sequences.clone());
        context.backend = self.login.backend;
        context.session_user.clone_from(&self.login.user);
        context.locks = Arc::downgrade(&self.locks);
        context.address.clone_from(&self.login.address);
        context.now_us = self.now_us();
        context.started_ms = self.engine.started_ms;
        context.variables = self.engine.variables.get().cloned();
        context.observer = self.engine.observer.get().cloned();
        context
    }
}

/// The source of a SHOW statement's result.
enum ShowSource {
    /// Rows that have already been computed.
    Rows(RecordBatch),
    /// A query on the system catalogs.
    Query(Box<ast::Query>),
}

fn output_columns(batch: &RecordBatch) -> Arc<[OutputColumn]> {
    let column = |field: &Arc<Field>| OutputColumn {
        name: field.name().clone(),
        pg_type: syntax::pgtype::PgType::from_field(field),
        typmod: -1,
        table_oid: 0,
        attnum: 0,
    };
    batch.schema().fields().iter().map(column).collect()
}

/// Returns the database that a SHOW statement refers to, if any.
fn target_database(show: &Show) -> Option<&str> {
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
fn canonical_name(name: &str) -> &str {
    sql_context::settings::SETTINGS
        .iter()
        .find(|setting| setting.name.eq_ignore_ascii_case(name))
        .map_or(name, |setting| setting.name)
}
