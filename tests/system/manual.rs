//! Tests every example in the manual. Each `sql` code block must run, and must print the `text` block that follows it.

use tests::fixtures::manual::{code_blocks, run_examples, trim_lines};
use tests::{Options, Server, root};

#[tokio::test]
async fn examples_print_documented_output() {
    let docs = std::fs::read_dir(root().join("docs")).expect("there are pages").flatten().map(|entry| entry.path());
    let pages = docs
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .chain([root().join("README.md")]);
    let mut compared = 0;
    for path in pages {
        let fences = code_blocks(&std::fs::read_to_string(&path).expect("a page can be read"));
        let examples: Vec<&str> =
            fences.iter().filter(|(word, _)| word == "sql").map(|(_, text)| text.as_str()).collect();
        if examples.is_empty() {
            continue;
        }
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let options = Options::default().set(&format!("backup_dir={}/backups", folder.path().display()));
        let server = Server::start(&folder.path().join("data"), &options).await;
        let mut answers = run_examples(server.port, &examples).into_iter();
        for (at, _) in fences.iter().enumerate().filter(|(_, (word, _))| word == "sql") {
            let answer = answers.next().unwrap_or_default();
            if let Some((_, expected)) = fences.get(at + 1).filter(|(word, _)| word == "text") {
                assert_eq!(answer, trim_lines(expected), "{}: {}", path.display(), fences[at].1);
                compared += 1;
            }
        }
    }
    assert!(compared > 5, "the manual has examples with answers");
}

#[tokio::test]
async fn readme_tour_and_manual_can_be_followed_on_one_server() {
    let [readme, manual] = ["README.md", "docs/sql.md"].map(|page| {
        let fences = code_blocks(&std::fs::read_to_string(root().join(page)).expect("it can be read"));
        fences.into_iter().find(|(word, _)| word == "sql").expect("it has an example").1
    });
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(folder.path(), &Options::default()).await;
    let answers = run_examples(server.port, &[&readme, "\\i docs/tour.sql", "SELECT count(*) FROM etth1;", &manual]);
    assert!(answers[2].ends_with(" 17420"), "{}", answers[2]);
}
