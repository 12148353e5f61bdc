//! Tests that a small statement, repeated with other values in each protocol, gives PostgreSQL's answers whatever
//! happens between its executions. It is planned for the first ones, and then runs as steps from the cache.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tests::fixtures::http::metric;
use tests::fixtures::statements::run_all;
use tests::postgres::Postgres;
use tests::raw::{self, RawClient};
use tests::{Options, Server};

const EXECUTIONS: usize = 8;
/// The number of seeds after which the tables are filled again.
const SEEDS_PER_LOAD: u64 = 100;

/// Parent 1 has more children than steps accept.
const TABLES: &str = "SET app.tenant = 2; DROP TABLE IF EXISTS c, p, g;
    CREATE TABLE g (id smallint PRIMARY KEY, name text UNIQUE);
    CREATE TABLE p (id int PRIMARY KEY, g smallint REFERENCES g, name text, price numeric(8, 2), f float8, day date);
    CREATE TABLE c (id bigint PRIMARY KEY, p bigint, n int CHECK (n < 1000), note varchar(10), flag bool);
    CREATE INDEX ON c (p, n); CREATE INDEX ON p (lower(name));
    INSERT INTO g SELECT i, 'k' || i FROM generate_series(0, 5) i;
    INSERT INTO p SELECT i, nullif(i % 7, 6), CASE WHEN i % 9 > 0 THEN 'K' || i % 25 END, i * 1.25, i % 3 * 0.5,
        date '2026-01-01' + i % 4 FROM generate_series(0, 39) i;
    INSERT INTO c SELECT i, CASE WHEN i > 150 THEN 1 WHEN i % 11 > 0 THEN i * 7 % 45 END, nullif(i % 13, 12),
        'k' || i % 5, i % 2 = 0 FROM generate_series(0, 1250) i";

/// In these texts, `#` is a number, and `@` a text such as `k3`.
const PARENT_KEYS: [&str; 10] = [
    "p.id = current_setting('app.tenant')::int",
    "p.id = #",
    "p.id IN (#, #, 7)",
    "p.g = #",
    "p.id = # + 1",
    "lower(p.name) = @",
    "(p.id = # OR p.id = #)",
    "p.id > #",
    "p.id = (SELECT p FROM c WHERE id = #)",
    "p.id BETWEEN # AND 30",
];
const PARENT_TESTS: [&str; 10] = [
    "true",
    "true",
    "p.price > #",
    "p.name IS NOT NULL",
    "100 / (p.g - 7) < #",
    "EXISTS (SELECT FROM c WHERE c.p = p.id AND c.n > #)",
    "NOT EXISTS (SELECT FROM c WHERE c.p = p.id AND c.note = @)",
    "(p.f > 0 OR EXISTS (SELECT FROM g WHERE g.id = p.g AND g.name = @))",
    "p.g IN (SELECT id FROM g WHERE name = @)",
    "p.id NOT IN (SELECT n FROM c WHERE c.p = #)",
];
const PARENT_OUTPUTS: [&str; 14] = [
    "p.day < current_date, now() > p.day + #::int, current_setting('app.tenant') || @",
    "p.day::text, (p.f / 3)::text, concat(p.day, #)",
    "row_to_json(p.*), -#",
    "round(p.price / 3, #::int % 6), left(p.name, #::int), p.g = ANY (ARRAY[#, #])",
    "p.name, p.price",
    "upper(p.name), p.day + 1",
    "p.price * #, p.f",
    "coalesce(p.name, @) || '!'",
    "CASE WHEN p.g > # THEN p.price END",
    "(SELECT count(*) FROM c WHERE c.p = p.id)",
    "(SELECT name FROM g WHERE g.id = p.g)",
    "(SELECT json_agg(c.id ORDER BY c.n DESC, c.id) FROM c WHERE c.p = p.id AND c.id < 200)",
    "(SELECT max(n) FROM c WHERE c.p = #)",
    "EXISTS (SELECT FROM c WHERE c.p = # AND flag)",
];
const CHILD_JOINS: [&str; 5] = [
    "JOIN c ON c.p = p.id",
    "LEFT JOIN c ON c.p = p.id",
    "LEFT JOIN c ON c.p = p.id AND c.n > p.g",
    "JOIN c ON c.id = p.id AND c.n < #",
    "LEFT JOIN g ON g.id = p.g JOIN c ON c.p = p.id AND c.n = g.id",
];
const AGGREGATES: [&str; 6] = [
    "count(*), count(c.n), sum(c.n)",
    "min(c.note), max(c.n + #), bool_and(c.flag)",
    "string_agg(c.note, ',' ORDER BY c.id DESC)",
    "array_agg(c.n ORDER BY c.id) FILTER (WHERE c.flag)",
    "round(avg(c.n), 3), sum(p.price)",
    "count(DISTINCT c.n)",
];
const PAGES: [&str; 4] = ["", " LIMIT 3", " LIMIT #", " LIMIT 4 OFFSET #"];
const OTHER_STATEMENTS: [&str; 29] = [
    "UPDATE p SET price = round(price / 3, #::int % 6) + #, name = left(name || @, #::int),
        day = day + #::int WHERE id = # RETURNING price, name, day",
    "SELECT id, count(*) OVER (), rank() OVER (ORDER BY n DESC) FROM c WHERE p = # ORDER BY id LIMIT #",
    "SELECT id, sum(n) OVER w, lag(note) OVER w FROM c WHERE p IN (#, #) WINDOW w AS (PARTITION BY flag ORDER BY id)
        ORDER BY id",
    "SELECT id, max(n) OVER (PARTITION BY p ORDER BY note), row_number() OVER (ORDER BY id DESC) + # FROM c
        WHERE id IN (#, #, #, 11) ORDER BY id",
    "SELECT p.id, l.ids FROM p LEFT JOIN LATERAL (SELECT json_agg(id ORDER BY id) AS ids
        FROM (SELECT id FROM c WHERE c.p = p.id ORDER BY n, id LIMIT 2) s) l ON true WHERE p.g = # ORDER BY 1",
    "SELECT count(*) FROM (SELECT id, note AS name FROM c WHERE p = # AND note = @ ORDER BY id LIMIT #) s
        WHERE name > @",
    "WITH s AS (SELECT id, name FROM p WHERE g = #) SELECT s.id, n FROM s JOIN c ON c.id = s.id + # ORDER BY 1",
    "/* page */ SELECT #::bigint * 2, 'it''s ' || @",
    "UPDATE c SET n = CASE WHEN n > # THEN n - # ELSE greatest(#, 1) END WHERE id = # RETURNING n",
    "UPDATE c SET note = current_setting('app.tenant') WHERE id = # RETURNING note, current_setting('app.tenant')",
    "INSERT INTO c (id, p, n) SELECT id + 3000, #, g FROM p WHERE id = # RETURNING id, p, n",
    "INSERT INTO c (id, p) VALUES (# + 4000, (SELECT id FROM p WHERE id = # + 1)) RETURNING id, p",
    "MERGE INTO c USING (SELECT # AS id) s ON c.id = s.id WHEN MATCHED AND n < # THEN UPDATE SET n = n + 1
        WHEN NOT MATCHED THEN INSERT (id, n) VALUES (s.id, #)",
    "SELECT id, n FROM c WHERE p = # ORDER BY n DESC, id LIMIT #",
    "SELECT id, note FROM c WHERE p = # AND n = # ORDER BY id LIMIT 9",
    "SELECT n, id FROM c WHERE id > # ORDER BY n NULLS FIRST, id LIMIT 5",
    "SELECT c.id, p.name, g.name FROM g JOIN p ON p.g = g.id JOIN c ON c.p = p.id WHERE c.id = #",
    "SELECT id FROM p WHERE id = # UNION ALL SELECT id FROM c WHERE id = # ORDER BY 1",
    "SELECT DISTINCT note, flag FROM c WHERE p = # ORDER BY 1, 2",
    "SELECT id, n FROM c WHERE id = # FOR UPDATE",
    "SELECT 100 / (n - #) FROM c WHERE id = #",
    "UPDATE c SET n = n + # * 30 WHERE id = # RETURNING n",
    "UPDATE c SET p = #, note = @ WHERE id = #",
    "UPDATE c SET id = id + 2000 WHERE id = #",
    "UPDATE p SET name = @, price = price + 0.5 WHERE g = #",
    "UPDATE c SET n = p.g FROM p WHERE p.id = c.p AND c.id = #",
    "DELETE FROM c WHERE id = # RETURNING p",
    "INSERT INTO c (id, p, n) VALUES (#, #, 1) ON CONFLICT (id) DO UPDATE SET n = c.n + 1 RETURNING id, n",
    "INSERT INTO p (id, g) VALUES (#, #)",
];
/// What happens between two executions. Only Marigraph gets the statements about the database.
const EVENTS: [&str; 17] = [
    "SELECT set_config('app.tenant', (current_setting('app.tenant')::int % 30 + 3)::text, false)",
    "SET extra_float_digits = -3",
    "RESET extra_float_digits",
    "UPDATE c SET p = p + 1 WHERE id % 50 = 3 AND id < 150",
    "UPDATE p SET name = lower(name), g = (g + 1) % 6 WHERE id % 5 = 0",
    "DELETE FROM c WHERE id = (SELECT min(id) FROM c WHERE n = 5)",
    "BEGIN",
    "BEGIN ISOLATION LEVEL REPEATABLE READ",
    "COMMIT",
    "ROLLBACK",
    "CREATE INDEX IF NOT EXISTS notes ON c (note)",
    "DROP INDEX IF EXISTS notes",
    "ALTER TABLE c ADD COLUMN extra int DEFAULT 3; ALTER TABLE c DROP COLUMN extra",
    "SET datestyle = 'German'",
    "RESET datestyle",
    "FLUSH DATABASE postgres",
    "COMPACT DATABASE postgres",
];

fn generate_statement(random: &mut StdRng) -> String {
    let kind = random.random_range(0..8);
    let mut pick = |choices: &[&'static str]| *choices.choose(random).unwrap();
    let condition = format!("{} AND {}", pick(&PARENT_KEYS), pick(&PARENT_TESTS));
    let (output, join, page) = (pick(&PARENT_OUTPUTS), pick(&CHILD_JOINS), pick(&PAGES));
    match kind {
        0 | 1 => format!("SELECT p.id, {output} FROM p WHERE {condition} ORDER BY p.id DESC{page}"),
        2 => format!("SELECT p.id, c.id, c.note, {output} FROM p {join} WHERE {condition} ORDER BY 1, 2{page}"),
        3 => format!("SELECT p.day, {} FROM p {join} WHERE {condition} GROUP BY 1 ORDER BY 1{page}", pick(&AGGREGATES)),
        4 => format!("SELECT {} FROM p {join} WHERE {condition}", pick(&AGGREGATES)),
        _ => pick(&OTHER_STATEMENTS).to_owned(),
    }
}

/// Returns the messages of one execution: as text, with a Parse, or of the named statement, which the first prepares.
fn encode_execution(sql: &str, seed: u64, execution: usize, random: &mut StdRng) -> Vec<u8> {
    let (mut text, mut parameterized) = (String::new(), String::new());
    let (mut values, mut types) = (Vec::new(), Vec::new());
    for letter in sql.chars() {
        let number = *[random.random_range(0..8), random.random_range(0..48)].choose(random).unwrap();
        let (value, quote, oid) = match letter {
            '#' => (number.to_string(), "", [21, 23, 23, 20][seed as usize / 3 % 4]),
            '@' => (format!("k{number}"), "'", 25),
            _ => {
                [&mut text, &mut parameterized].into_iter().for_each(|sql| sql.push(letter));
                continue;
            }
        };
        text += &format!("{quote}{value}{quote}");
        values.push(value);
        types.push(oid);
        parameterized += &format!("${}", values.len());
    }

    let name = if seed % 3 == 1 { String::new() } else { seed.to_string() };
    let parse = if name.is_empty() || execution == 0 { raw::parse(&name, &parameterized, &types) } else { Vec::new() };
    let values: Vec<_> = values.iter().map(String::as_str).collect();
    match seed % 3 {
        0 => raw::query(&text),
        _ => [parse, raw::bind("", &name, &values), raw::execute("", 0), raw::sync()].concat(),
    }
}

/// Keeps the rows, the command tags, the SQLSTATEs of errors and the state of the transaction.
fn summarize(responses: Vec<String>) -> Vec<String> {
    let keep = |line: String| match line.split(' ').next()? {
        "row" | "complete" | "ready" => Some(line),
        "error" => Some(line[..11].to_owned()),
        _ => None,
    };
    responses.into_iter().filter_map(keep).collect()
}

#[tokio::test]
async fn small_statements() {
    let seeds = super::read_seeds(600);
    let (server, postgres) = (Server::start_temporary(&Options::default()).await, Postgres::start().await);
    let mut clients = [server.port, postgres.port].map(|port| RawClient::connect(port, "postgres"));
    run_all(&mut clients[0], "ALTER DATABASE postgres WAL_LEVEL 1");

    for seed in seeds.clone() {
        if seed == seeds.start || seed.is_multiple_of(SEEDS_PER_LOAD) {
            clients.iter_mut().for_each(|client| run_all(client, TABLES));
        }
        let mut compare = |what: &str, messages: &[u8]| {
            let [ours, theirs] = clients.each_mut().map(|client| summarize(client.exchange(messages)));
            assert_eq!(ours, theirs, "seed {seed}, in a run from seed {}: {what}", seeds.start);
            ours.last().is_some_and(|line| line == "ready I")
        };

        let random = &mut StdRng::seed_from_u64(seed);
        let sql = generate_statement(random);
        let mut maintenance = None;
        for execution in 0..EXECUTIONS {
            let messages = encode_execution(&sql, seed, execution, random);
            let is_idle = compare(&String::from_utf8_lossy(&messages), &messages);
            match *EVENTS.choose(random).unwrap() {
                _ if random.random_ratio(3, 4) => {}
                event if event.contains("DATABASE") => maintenance = Some(event),
                event
                    if is_idle
                        || ["SELECT", "UPDATE", "DELETE", "COMMIT", "ROLLBACK"]
                            .iter()
                            .any(|verb| event.starts_with(verb)) =>
                {
                    compare(event, &raw::query(event));
                }
                _ => {}
            }
        }
        ["COMMIT", "DEALLOCATE ALL"].into_iter().for_each(|end| _ = compare(end, &raw::query(end)));
        maintenance.into_iter().for_each(|event| run_all(&mut clients[0], event));
    }

    let steps = metric(&server, "marigraph_small_plans_total");
    println!("{steps} of {} executions ran as steps", (seeds.end - seeds.start) * EXECUTIONS as u64);
    assert!(steps >= (seeds.end - seeds.start - 1) as f64);
}
