//! Measures the cost of a WAL archive. The archiver also works between its server's turns, so all CPU time is counted,
//! from the first row until the last is in the object store and everything is flushed.

use crate::arguments::Arguments;
use crate::cpu;
use crate::load::{Loader, load_in_turns};
use crate::report::Report;
use crate::servers::MarigraphServer;

/// Runs the mode and prints its table.
pub(crate) async fn run(arguments: &Arguments, report: &mut Report) {
    let mut rows = Vec::new();
    for form in &arguments.forms {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        std::fs::write(folder.path().join("key"), rand::random::<[u8; 32]>()).expect("written");
        let store = folder.path().display();
        let settings = [format!("backup_dir={store}"), format!("backup_key_file={store}/key")];
        let mut servers = Vec::new();
        for (number, name) in ["none", "plain", "encrypted"].into_iter().enumerate() {
            let url = if number == 0 { String::new() } else { format!("file://{store}/{name}") };
            let options = format!("{} WAL_ARCHIVE '{url}'", arguments.database_options());
            let server = MarigraphServer::start_with(arguments, &options, &settings[..number]).await;
            servers.push((server.connect(name, arguments.clients[0]).await, server));
        }
        let mut lanes = Vec::new();
        let mut before = Vec::new();
        let mut first = None;
        for (subject, _) in &servers {
            let source = arguments.shape.source(arguments.hosts);
            lanes.push(Loader::new(subject, source, *form, arguments.batch_rows(*form), arguments.ticks()).await);
            before.push(cpu::seconds(subject.pid));
        }
        load_in_turns(&mut lanes).await;
        for ((lane, (subject, _)), before) in lanes.iter().zip(&servers).zip(before) {
            subject.run(&format!("ALTER DATABASE {0} WAL_ARCHIVE ''; FLUSH DATABASE {0}", subject.database())).await;
            let rate = lane.load.rows as f64 / (cpu::seconds(subject.pid) - before);
            let bytes = cpu::folder_bytes(&folder.path().join(&subject.name)) as f64 / lane.load.rows as f64;
            let figures =
                [format!("{rate:.0}"), format!("{:.2}", rate / *first.get_or_insert(rate)), format!("{bytes:.1}")];
            rows.push([form.name().to_owned(), subject.name.clone()].into_iter().chain(figures).collect());
        }
    }
    report.table(&["form", "archive", "rows/CPU s", "relative to the first", "bytes/row in the store"], &rows);
}
