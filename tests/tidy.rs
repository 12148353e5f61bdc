//! Tests the architecture: each third-party library has its owning crates, dependencies follow the layers, and files
//! have a readable size. Clippy limits the length of functions.
//!
//! The limits are ratchets: they only get tighter.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

// These dependencies exist only to enable features: see `Cargo.toml`.
use goldenscript as _;
use influxdb_line_protocol as _;
use proptest as _;
use tests::root;

/// The maximum number of lines of code in a source file. Comments and blank lines do not count.
const FILE_LINES_MAX: usize = 600;
/// The maximum number of characters in a line. rustfmt does not wrap comments, strings or most macro calls.
const LINE_COLUMNS_MAX: usize = 120;

/// Types that attract methods: the name, the only folder that may define methods, and the most methods and files.
const TYPE_LIMITS: [(&str, &str, usize, usize); 5] = [
    ("Session", "sql/src/session", 50, 8),
    ("StatementContext", "sql/src/statement", 65, 10),
    ("Coercer<'_>", "sql/query/src/plan/coerce", 126, 19),
    ("Vnode", "storage/src/vnode", 138, 27),
    ("Archive", "archive/src", 128, 20),
];

/// The workspace crates that each crate may depend on.
const CRATE_DEPENDENCIES: [(&str, &[&str]); 14] = [
    ("model", &[]),
    ("supervisor", &[]),
    ("storage", &["model", "supervisor"]),
    ("archive", &["model"]),
    ("cluster", &["model", "supervisor", "storage", "archive"]),
    ("syntax", &["model"]),
    ("sql_context", &["model", "syntax"]),
    ("sql_functions", &["model", "syntax", "sql_context"]),
    ("sql_query", &["model", "syntax", "sql_context", "sql_functions"]),
    ("sql", &["model", "supervisor", "syntax", "sql_context", "sql_functions", "sql_query"]),
    (
        "marigraph",
        &["model", "supervisor", "storage", "archive", "cluster", "syntax", "sql_context", "sql_query", "sql"],
    ),
    ("tests", &[]),
    ("sqllogictests", &["tests"]),
    ("benches", &["tests", "marigraph"]),
];

/// Only some modules of this folder have a layer.
const PLANNER: &str = "sql/query/src/plan";

/// The module layers of the large crates, from the lowest up. A module may depend only on those listed before it.
const MODULE_LAYERS: [(&str, &[&str]); 6] = [
    (
        "cluster/src",
        &[
            "codec",
            "settings",
            "hlc",
            "identity",
            "unsynced_marker",
            "tls",
            "catalog",
            "peers",
            "readdress",
            "world",
            "raft",
            "mnode",
            "vgroup",
            "definitions",
            "process_clocks",
            "context",
            "local_storage",
            "peer_status",
            "clock",
            "vnodes",
            "routing",
            "locks",
            "handoff",
            "tasks",
            "object_stores",
            "wal_archive",
            "changes",
            "replication",
            "backup",
            "cold",
            "restore",
            "standby",
            "jobs",
            "retention",
            "moves",
            "status",
            "maintenance",
            "membership",
            "sessions",
            "notifications",
            "session_cleanup",
            "plane",
            "peer_service",
            "node",
        ],
    ),
    (
        "sql/syntax/src",
        &[
            "budget",
            "expansion",
            "kill",
            "stack",
            "visit",
            "build",
            "function_class",
            "side_effects",
            "functions",
            "scalar",
            "pgtype",
            "charset",
            "pgvalue",
            "statement",
            "parser",
            "literal",
            "points",
            "insert",
            "message",
        ],
    ),
    (
        "sql/context/src",
        &["asynchronous", "error", "settings", "memory", "plain_table", "locks", "notifier", "access", "catalogs"],
    ),
    ("sql/query/src", &["tree", "copies", "exec", "compat", "tables", "lower", "plan"]),
    (PLANNER, &["rule_wrapper", "workarounds", "semantics", "rules", "runtime", "rule_order", "shared_states"]),
    ("sql/src", &["staging", "copy", "values", "statement", "commands", "session", "background"]),
];

/// Third-party libraries, each with the only crates that may depend on it.
const LIBRARY_OWNERS: [(&str, &[&str]); 14] = [
    ("object_store", &["archive"]),
    ("rskafka", &["archive"]),
    ("parquet", &["marigraph"]),
    ("pgwire", &["marigraph"]),
    ("axum", &["marigraph"]),
    ("clap", &["marigraph"]),
    ("sqlparser", &["syntax", "sql_context", "sql_functions", "sql_query", "sql"]),
    ("datafusion", &["sql_context", "sql_functions", "sql_query", "sql"]),
    ("openraft", &["cluster"]),
    ("datafusion-distributed", &["sql_query"]),
    ("tonic", &["cluster", "sql_query"]),
    ("tokio-rustls", &["archive", "cluster"]),
    ("rcgen", &["cluster"]),
    ("rocksdb", &["storage"]),
];

fn manifests() -> BTreeMap<String, toml_edit::DocumentMut> {
    let workspace: toml_edit::DocumentMut =
        read(&root().join("Cargo.toml")).parse().expect("the workspace manifest is TOML");
    let members = workspace["workspace"]["members"].as_array().expect("members are listed");
    members
        .iter()
        .map(|member| {
            let path = root().join(member.as_str().expect("a member is a path")).join("Cargo.toml");
            let manifest: toml_edit::DocumentMut = read(&path).parse().expect("a member's manifest is TOML");
            (manifest["package"]["name"].as_str().expect("a member has a name").to_owned(), manifest)
        })
        .collect()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the names under `[dependencies]`, and also those under `[dev-dependencies]` if `tests_too` is true.
fn dependencies(manifest: &toml_edit::DocumentMut, tests_too: bool) -> Vec<String> {
    let sections = if tests_too { &["dependencies", "dev-dependencies"][..] } else { &["dependencies"] };
    let tables = sections.iter().filter_map(|section| manifest.get(section)?.as_table_like());
    tables.flat_map(|table| table.iter().map(|(name, _)| name.to_owned()).collect::<Vec<_>>()).collect()
}

#[test]
fn crates_have_only_allowed_dependencies() {
    let members: Vec<&str> = CRATE_DEPENDENCIES.iter().map(|(member, _)| *member).collect();
    for (member, manifest) in manifests() {
        let (_, allowed) = CRATE_DEPENDENCIES
            .iter()
            .find(|(known, _)| *known == member)
            .unwrap_or_else(|| panic!("{member} is a new crate: list its allowed dependencies in tests/tidy.rs"));
        let of_product = dependencies(&manifest, false);
        for dependency in dependencies(&manifest, true) {
            // The tests of any crate may use the helpers in `tests`.
            let is_test_helper = dependency == "tests" && !of_product.contains(&dependency);
            if members.contains(&dependency.as_str()) && !is_test_helper {
                assert!(allowed.contains(&dependency.as_str()), "{member} must not depend on {dependency}");
            }
        }
    }
}

/// Returns the top-level modules that a source file refers to, ignoring comments. `depth` is the number of `super::`
/// that lead from the file to the root of its crate.
fn referenced_modules(text: &str, depth: usize) -> Vec<String> {
    let code: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.join("\n").replace(&"super::".repeat(depth), "crate::");
    let paths = code.split("crate::").skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split(';').next().unwrap_or_default().split(',').collect(),
        None => vec![rest],
    });
    paths.map(|path| path.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()).collect()
}

#[test]
fn modules_depend_only_on_lower_layers() {
    let mut wrong = Vec::new();
    for (top, layers) in MODULE_LAYERS {
        let is_planner = top == PLANNER;
        let top = root().join(top);
        let layer_of = |module: &str| layers.iter().position(|known| *known == module);
        for path in sources_of(&top) {
            let relative = path.strip_prefix(&top).expect("it lies in there").with_extension("");
            let parts: Vec<&str> = relative.iter().filter_map(|part| part.to_str()).collect();
            let is_test = parts.iter().any(|part| part.contains("test"))
                || parts == ["peers", "local"]
                || parts == ["peers", "compatibility"];
            if is_test || parts == ["lib"] || is_planner && layer_of(parts[0]).is_none() {
                continue;
            }
            let file_layer = layer_of(parts[0])
                .unwrap_or_else(|| panic!("{} is a new module: assign it a layer in tests/tidy.rs", parts[0]));
            let text = if is_planner { read(&path).replace("crate::plan::", "crate::") } else { read(&path) };
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let depth = parts.iter().filter(|part| **part != "mod").count();
            let above = referenced_modules(code, depth)
                .into_iter()
                .filter(|module| layer_of(module).is_some_and(|layer| layer > file_layer));
            wrong.extend(above.map(|module| {
                format!("{}: {} must not depend on {module}, which is in a higher layer", path.display(), parts[0])
            }));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn layer_check_finds_module_references() {
    assert_eq!(
        referenced_modules("use crate::plan::Planner;\n//! [`crate::lower`]\n    crate::exec::run()", 1),
        ["plan", "exec"]
    );
    assert_eq!(referenced_modules("use crate::{a, b::C};\nuse super::super::d;\nuse super::e;", 2), ["a", "b", "d"]);
}

/// Returns the number of functions in the inherent `impl` blocks of a type.
fn count_methods(text: &str, type_name: &str) -> usize {
    let header = format!("\nimpl {type_name} {{\n");
    let lines = text.split(&header).skip(1).flat_map(|block| block.lines().take_while(|line| *line != "}"));
    lines.filter(|line| !line.trim_start().starts_with("//") && line.contains(" fn ")).count()
}

/// A method in a higher layer would also let lower layers call upward without an import.
#[test]
fn central_types_stay_small_and_in_their_layer() {
    for (name, folder, methods_max, files_max) in TYPE_LIMITS {
        let mut methods = 0;
        let mut files = 0;
        let (crate_folder, _) = folder.split_once("/src").expect("the folder holds sources");
        for path in sources_of(&root().join(crate_folder)) {
            let count = count_methods(&read(&path), name);
            assert!(count == 0 || path.starts_with(root().join(folder)), "{} must not extend {name}", path.display());
            methods += count;
            files += usize::from(count > 0);
        }
        assert!((1..=methods_max).contains(&methods), "{name} has {methods} methods, the limit is {methods_max}");
        assert!(files <= files_max, "{name} has methods in {files} files, the limit is {files_max}");
    }
}

#[test]
fn libraries_are_used_only_by_owning_crates() {
    for (member, manifest) in manifests() {
        for dependency in dependencies(&manifest, false) {
            if let Some((_, owners)) = LIBRARY_OWNERS.iter().find(|(library, _)| *library == dependency) {
                assert!(
                    owners.contains(&member.as_str()),
                    "{member} depends on {dependency}, but only its owning crates may: {owners:?}"
                );
            }
        }
    }
}

/// Every dependency slows down the build, so none may be unused.
#[test]
fn every_dependency_is_used() {
    let workspace: toml_edit::DocumentMut = read(&root().join("Cargo.toml")).parse().expect("it is TOML");
    let mut wanted: Vec<String> = Vec::new();
    let mut wrong = Vec::new();
    for member in workspace["workspace"]["members"].as_array().expect("members are listed") {
        let folder = root().join(member.as_str().expect("a member is a path"));
        let manifest: toml_edit::DocumentMut = read(&folder.join("Cargo.toml")).parse().expect("it is TOML");
        let texts: Vec<String> = sources_of(&folder).iter().map(|path| read(path)).collect();
        for dependency in dependencies(&manifest, true) {
            let name = dependency.replace('-', "_");
            let forms = [format!("{name}::"), format!("{name}!"), format!("use {name};"), format!("use {name} as _;")];
            if !texts.iter().any(|text| forms.iter().any(|form| text.contains(form))) {
                wrong.push(format!("{}: dependency {dependency} is unused", folder.display()));
            }
            wanted.push(dependency);
        }
    }
    let offered = workspace["workspace"]["dependencies"].as_table_like().expect("versions are listed");
    wrong.extend(
        offered
            .iter()
            .filter(|(name, _)| !wanted.iter().any(|dependency| dependency == name))
            .map(|(name, _)| format!("Cargo.toml: no workspace member depends on {name}")),
    );
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

fn sources() -> Vec<PathBuf> {
    sources_of(&root())
}

/// Returns the Rust sources under a directory, excluding those of nested workspace members.
fn sources_of(top: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![top.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder of the project can be read") {
            let path = entry.expect("an entry can be read").path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if path.is_dir()
                && !name.starts_with('.')
                && name != "target"
                && name != "node_modules"
                && path != root().join("data")
            {
                if top == root() || !path.join("Cargo.toml").exists() {
                    folders.push(path);
                }
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

fn count_code_lines(text: &str) -> usize {
    text.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with("//")).count()
}

#[test]
fn comments_and_blank_lines_are_not_code() {
    assert_eq!(count_code_lines("//! A module.\n\n/// Runs.\nfn run() {\n    // Why.\n\n    step(); // How.\n}\n"), 3);
}

#[test]
fn files_are_short_and_have_module_comments() {
    let mut wrong = Vec::new();
    for path in sources() {
        let text = read(&path);
        let lines = count_code_lines(&text);
        if lines > FILE_LINES_MAX {
            wrong.push(format!("{}: has {lines} lines of code, the limit is {FILE_LINES_MAX}", path.display()));
        }
        if !text.starts_with("//!") {
            wrong.push(format!("{}: does not start with a module comment", path.display()));
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

/// The tables in `settings!` are exempt.
#[test]
fn lines_are_short() {
    let mut wrong = Vec::new();
    for path in sources() {
        let mut is_in_settings = false;
        for (number, line) in (1..).zip(read(&path).lines()) {
            is_in_settings = line == "settings! {" || is_in_settings && line != "}";
            if !is_in_settings && line.chars().count() > LINE_COLUMNS_MAX {
                wrong.push(format!("{}:{number}: has more than {LINE_COLUMNS_MAX} columns", path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn variables_are_not_named_of_or_own() {
    let patterns = ["of", "own"].map(|name| [format!("|{name}|"), format!("|{name}: "), format!("let {name} ")]);
    for path in sources() {
        let text = read(&path);
        let found = patterns.iter().flatten().find(|pattern| text.contains(*pattern));
        assert!(found.is_none(), "{}: replace {found:?} with a noun", path.display());
    }
}

/// A future is compiled in the crate that awaits it: see `sql/src/lib.rs`.
#[test]
fn sql_has_no_public_async_function() {
    for path in sources_of(&root().join("sql/src")) {
        assert!(!read(&path).contains("pub async fn"), "{}: return a BoxFuture instead", path.display());
    }
}

/// Returns the make targets that a page mentions in inline code or at the start of a line.
fn mentioned_make_targets(page: &str) -> Vec<String> {
    let word = |rest: &str| rest.chars().take_while(|letter| letter.is_ascii_lowercase() || *letter == '-').collect();
    let shown = page.match_indices("make ").filter(|(at, _)| matches!(page[..*at].chars().last(), Some('`' | '\n')));
    shown.map(|(at, make)| word(&page[at + make.len()..])).filter(|word: &String| !word.is_empty()).collect()
}

#[test]
fn documented_make_targets_exist() {
    let makefile = read(&root().join("Makefile"));
    let rule = |name: &str| {
        makefile
            .lines()
            .any(|line| line.split(':').next().is_some_and(|rules| rules.split(' ').any(|rule| rule == name)))
    };
    let docs = std::fs::read_dir(root().join("docs")).expect("there are pages").flatten().map(|entry| entry.path());
    let pages = docs.filter(|path| path.extension().is_some_and(|extension| extension == "md"));
    let mut found = 0;
    for page in pages.chain(["README.md", "ARCHITECTURE.md"].map(|page| root().join(page))) {
        for name in mentioned_make_targets(&read(&page)) {
            assert!(rule(&name), "{}: `make {name}` is not a rule of the Makefile", page.display());
            found += 1;
        }
    }
    assert!(found > 5, "{found} commands");
}

/// Returns the anchors that the site and code hosts derive from the headings of a page.
fn list_anchors(page: &str) -> Vec<String> {
    let headings = page.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches(['#', ' ']));
    let is_dropped = |letter: char| !letter.is_alphanumeric() && !" -_".contains(letter);
    headings.map(|heading| heading.to_lowercase().replace(is_dropped, "").replace(' ', "-")).collect()
}

#[test]
fn links_of_the_manual_have_a_target() {
    let mut checked = 0;
    for folder in [root(), root().join("docs"), root().join("docs/decisions")] {
        let files = fs::read_dir(&folder).expect("there are pages").flatten().map(|entry| entry.path());
        for page in files.filter(|path| path.extension().is_some_and(|extension| extension == "md")) {
            let text = read(&page);
            let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            for link in links.filter(|link| !link.contains("://")) {
                let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
                let target = if file.is_empty() { page.clone() } else { folder.join(file) };
                let has_anchor = || list_anchors(&read(&target)).iter().any(|known| known == anchor);
                assert!(target.exists() && (anchor.is_empty() || has_anchor()), "{}: {link}", page.display());
                checked += 1;
            }
        }
    }
    assert!(checked > 100, "{checked} links");
}

/// `Node` only starts and stops services, so no service may reach another one through it.
#[test]
fn cluster_services_do_not_use_node() {
    let top = root().join("cluster/src");
    let may_use_node = |path: &Path| ["node", "tests", "lib.rs"].iter().any(|name| path.starts_with(top.join(name)));
    for path in sources_of(&top).into_iter().filter(|path| !may_use_node(path)) {
        let text = read(&path);
        let imports = text.lines().filter(|line| line.contains("crate::") && !line.trim_start().starts_with("//"));
        let mut words = imports.flat_map(|line| line.split(|c: char| !c.is_alphanumeric()));
        assert!(!words.any(|word| word == "Node"), "{} must use a service instead of Node", path.display());
    }
}
