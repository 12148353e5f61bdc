//! Serves the files of the web console, which are compiled into the binary.
//!
//! The page is at `/` and all other files are below `/console/`. They refer to each other by relative URLs, so a
//! reverse proxy may add a prefix.

use std::hash::{DefaultHasher, Hasher};

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

/// Forbids inline scripts and styles, framing, and every request to another host.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// One file of the console.
struct Asset {
    /// The path below `server/console`.
    path: &'static str,
    content: &'static [u8],
}

macro_rules! assets {
    ($($path:literal,)*) => {
        &[$(Asset { path: $path, content: include_bytes!(concat!("../../console/", $path)) },)*]
    };
}

static ASSETS: &[Asset] = assets! {
    "app.js",
    "import/report.js",
    "import/requests.js",
    "import/settings.js",
    "import/view.js",
    "index.html",
    "lib/api.js",
    "lib/browser.js",
    "lib/format.js",
    "lib/hooks.js",
    "lib/sql.js",
    "lib/vocabulary.js",
    "logo.svg",
    "query/bars.js",
    "query/catalog.js",
    "query/chart.js",
    "query/details.js",
    "query/editor.js",
    "query/examples.js",
    "query/history.js",
    "query/language.js",
    "query/overview.js",
    "query/plan.js",
    "query/results.js",
    "query/runs.js",
    "query/series.js",
    "query/tabs.js",
    "query/tree.js",
    "query/view.js",
    "query/workspace.js",
    "styles/base.css",
    "styles/query.css",
    "styles/views.css",
    "ui/controls.js",
    "ui/grid.js",
    "ui/icons.js",
    "ui/panels.js",
    "vendor/LICENSES",
    "vendor/bundle.js",
    "vendor/uplot.css",
    "views/access.js",
    "views/activity.js",
    "views/cluster.js",
    "views/data-loss.js",
    "views/help.js",
    "views/ingest.js",
    "views/login.js",
    "views/recovery.js",
    "views/streams.js",
};

/// Returns a route for each file of the console. None of them needs a login.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    ASSETS.iter().fold(Router::new(), |router, asset| {
        let etag = asset.compute_etag();
        let url = if asset.path == "index.html" { "/".to_owned() } else { format!("/console/{}", asset.path) };
        router.route(&url, get(move |request: HeaderMap| std::future::ready(asset.build_response(&etag, &request))))
    })
}

impl Asset {
    fn compute_etag(&self) -> String {
        let mut hasher = DefaultHasher::new();
        hasher.write(self.content);
        format!("\"{:016x}\"", hasher.finish())
    }

    fn content_type(&self) -> &'static str {
        match self.path.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/plain; charset=utf-8",
        }
    }

    /// Returns the file, or 304 if the browser has this version of it.
    fn build_response(&self, etag: &str, request: &HeaderMap) -> Response {
        let headers = [
            (header::CONTENT_TYPE, self.content_type()),
            (header::ETAG, etag),
            // Browsers must revalidate, so that they never mix the modules of two releases.
            (header::CACHE_CONTROL, "no-cache"),
            (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
        ];
        let cached = request.get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
        if cached.is_some_and(|tags| tags.contains(etag)) {
            (StatusCode::NOT_MODIFIED, headers).into_response()
        } else {
            (headers, self.content).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::{Path, PathBuf};

    use syntax::functions::{FUNCTIONS, FunctionKind};

    use super::*;

    fn list_files(path: PathBuf) -> Vec<PathBuf> {
        match std::fs::read_dir(&path) {
            Ok(entries) => entries.flatten().flat_map(|entry| list_files(entry.path())).collect(),
            Err(_) => vec![path],
        }
    }

    #[test]
    fn every_file_is_listed() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
        let for_linters = ["package.json", "vendor/bundle.d.ts"];
        let listed = ASSETS.iter().map(|asset| asset.path).chain(for_linters);
        let listed: BTreeSet<_> = listed.map(|path| folder.join(path)).collect();
        assert_eq!(listed, BTreeSet::from_iter(list_files(folder)));
    }

    #[test]
    fn console_stays_small() {
        let bytes: usize = ASSETS.iter().map(|asset| asset.content.len()).sum();
        assert!(bytes <= 750_000, "the console has {bytes} bytes");
    }

    #[test]
    fn modules_never_parse_text_as_html() {
        for asset in ASSETS.iter().filter(|asset| !asset.path.starts_with("vendor/")) {
            let text = String::from_utf8_lossy(asset.content).to_lowercase();
            for forbidden in ["innerhtml", "outerhtml", "insertadjacenthtml", "document.write"] {
                assert!(!text.contains(forbidden), "{} uses {forbidden}", asset.path);
            }
        }
    }

    #[test]
    fn editor_completes_every_time_series_function() {
        let asset = ASSETS.iter().find(|asset| asset.path == "lib/vocabulary.js").expect("the module is listed");
        let text = String::from_utf8_lossy(asset.content);
        for function in FUNCTIONS.iter().filter(|function| function.kind != FunctionKind::Unsupported) {
            let entry = format!(" {}: \"{}\",", function.name, function.arguments);
            assert!(text.contains(&entry), "{} lacks{entry}", asset.path);
        }
    }

    #[test]
    fn file_is_sent_unless_its_version_is_cached() {
        let etag = ASSETS[0].compute_etag();
        let other = ASSETS[1].compute_etag();
        for (cached, status) in [(etag.clone(), 304), (format!("{other}, W/{etag}"), 304), (other, 200)] {
            let mut request = HeaderMap::new();
            request.insert(header::IF_NONE_MATCH, cached.parse().expect("an ETag is a valid header"));
            let response = ASSETS[0].build_response(&etag, &request);
            assert_eq!(response.status().as_u16(), status);
            assert_eq!(response.headers()[header::CONTENT_SECURITY_POLICY], CONTENT_SECURITY_POLICY);
            assert_eq!(response.headers()[header::X_CONTENT_TYPE_OPTIONS], "nosniff");
        }
    }
}
