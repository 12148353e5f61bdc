//! The options COLD_STORAGE and COLD_AFTER.

use model::cold::ColdCommand;
use model::plane::Command;
use model::{DatabaseId, Result, error};
use syntax::statement::DatabaseOption;

use super::backup::send_admin_command;
use crate::statement::{StatementContext, resolve};

/// The values of SS_KEEPLOCAL that TDengine prints for a database without shared storage.
const DEFAULT_KEEP_LOCAL_MINUTES: [u32; 3] = [0, 525_600, 5_256_000];

/// The validated cold storage options of a statement.
#[derive(Default, PartialEq)]
pub(crate) struct ColdSettings {
    url: Option<String>,
    after_minutes: Option<u32>,
}

impl ColdSettings {
    /// Checks the options before anything is changed. `database` is `None` for a new one.
    pub(crate) async fn check(
        context: &mut StatementContext,
        given: &[DatabaseOption],
        database: Option<DatabaseId>,
    ) -> Result<Self> {
        let catalog = context.plane().catalog();
        let url = given
            .iter()
            .rev()
            .find_map(|option| if let DatabaseOption::ColdStorage(url) = option { Some(url.clone()) } else { None });
        let was_on = database.is_some_and(|id| catalog.cold.databases.contains_key(&id));
        let is_on = url.as_ref().map_or(was_on, |url| !url.is_empty());
        let mut settings = Self { url, after_minutes: None };
        for option in given {
            match option {
                DatabaseOption::KeepLocalMinutes(name, minutes)
                    if !is_on && DEFAULT_KEEP_LOCAL_MINUTES.contains(minutes) =>
                {
                    context.notice("00000", format!("option {name} has no effect without COLD_STORAGE"));
                }
                DatabaseOption::KeepLocalMinutes(_, minutes) | DatabaseOption::ColdAfterMinutes(minutes) => {
                    settings.after_minutes = Some(*minutes)
                }
                _ => {}
            }
        }
        if settings != Self::default() && !catalog.is_superuser(&context.current_user()) {
            return Err(error!(InsufficientPrivilege, "permission denied to configure cold storage")
                .with_hint("Run the statement as a superuser"));
        }
        if settings.after_minutes.is_some() && !is_on {
            return Err(error!(InvalidParameterValue, "COLD_AFTER and its synonyms require cold storage")
                .with_hint("Specify COLD_STORAGE 'url' as well"));
        }
        if let Some(url) = settings.url.clone().filter(|_| is_on) {
            send_admin_command(context, Command::Cold(ColdCommand::Probe(url)), "").await?;
        }
        Ok(settings)
    }

    /// Applies the options, if any were given.
    pub(crate) async fn apply(self, context: &mut StatementContext, name: &str) -> Result<()> {
        if self != Self::default() {
            let database = resolve::database(context.plane(), name).await?.id;
            send_admin_command(
                context,
                Command::Cold(ColdCommand::Configure(database, self.url, self.after_minutes)),
                "",
            )
            .await?;
        }
        Ok(())
    }
}
