//! Session tests on an in-memory data plane, for states that a dnode of this version cannot produce.

use model::catalog::User;
use model::{DataPlane, DataType, Precision, fail, feature_level};

use super::Session;
use crate::statement::{Engine, EngineSettings, Login};
use sql_context::memory::PlannerSettings;
use sql_query::plan::Planner;
use sql_query::testing::FakePlane;

fn root_user() -> User {
    let name = "root".to_owned();
    User { name, password: None, superuser: true, enabled: true, sysinfo: true, createdb: true, created_ms: 0 }
}

#[tokio::test]
async fn old_feature_level_downgrades_column_types() {
    let before = [DataType::Varchar(5), DataType::Json];
    for (level, types) in
        [(feature_level::TEXTS - 1, before), (feature_level::TEXTS, [DataType::Char(5), DataType::Jsonb])]
    {
        let plane = FakePlane::with_database("house", Precision::Milli, 1);
        plane.update_catalog(|catalog| {
            catalog.level = level;
            catalog.users.insert("root".to_owned(), root_user());
        });
        let planner = Planner::new(plane.clone(), &PlannerSettings::default()).expect("the settings are fine");
        let engine = Engine::new(
            plane.clone(),
            planner,
            |_| fail!(FeatureNotSupported, "no password is set"),
            EngineSettings::default(),
        );
        let login = Login {
            user: "root".to_owned(),
            database: "house".to_owned(),
            parameters: Vec::new(),
            backend: 1,
            address: String::new(),
            encrypted: false,
        };
        let mut session = Session::open(&engine, login).await.expect("root may come in");
        for parsed in session
            .context
            .parse("CREATE TABLE rooms (door char(5), things jsonb, at timestamptz, v varchar(3))")
            .expect("it is right")
        {
            session.run_once(parsed).await.expect("the table is made");
        }
        let catalog = plane.catalog();
        let rooms = &catalog.database("house").expect("it is there").relations["rooms"];
        let column_types: Vec<_> = rooms.columns.iter().map(|column| column.data_type).collect();
        assert_eq!(column_types, [types, [DataType::Timestamp, DataType::Varchar(3)]].concat(), "at level {level}");
        assert!(
            session.context.take_notices().iter().any(|notice| notice.message.contains("\"at\" stores milliseconds"))
        );
        let parsed = session.context.parse("CREATE TABLE badges (id uuid)").expect("valid syntax").remove(0);
        let refusal = session.run_once(parsed).await.err().map(|error| error.state());
        assert_eq!(refusal, Some(model::SqlState::FeatureNotSupported));
        let parsed = session
            .context
            .parse("CREATE TEMP TABLE scratch AS SELECT 1 AS n WITH NO DATA")
            .expect("valid syntax")
            .remove(0);
        session.run_once(parsed).await.expect("version 0.2.0 accepts it");
        assert!(session.context.take_notices().iter().any(|notice| notice.message.starts_with("TEMPORARY is ignored")));
    }
}
