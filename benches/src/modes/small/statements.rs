//! The tables and the pgbench scripts of the benchmark of small statements.

use crate::arguments::Arguments;
use crate::data::Dialect;
use crate::servers::BenchSubject;

/// A name, and a pgbench script. It can use the random `:row`, `:device`, `:user` and `:order`.
pub(super) type Script = (&'static str, &'static str);

const NEWEST: &str = "SELECT ts, v FROM readings WHERE device = :device ORDER BY ts DESC LIMIT 1";
const LOOKUP: &str = "SELECT name, balance FROM accounts WHERE id = :row";

pub(super) const LOOKUPS: &[Script] = &[("lookup", LOOKUP), ("newest row", NEWEST)];

pub(super) const WRITES: &[Script] = &[
    ("INSERT", "INSERT INTO events VALUES (now(), :row)"),
    ("INSERT with a key", "INSERT INTO tickets (v) VALUES (:row)"),
    ("UPDATE", "UPDATE accounts SET balance = balance + 1 WHERE id = :row"),
    (
        "upsert",
        "INSERT INTO accounts VALUES (:row, 'new', 1)
            ON CONFLICT (id) DO UPDATE SET balance = accounts.balance + excluded.balance",
    ),
    ("DELETE", "DELETE FROM leftovers WHERE id = :row"),
    (
        "TPC-B",
        "\\set branch :row % 10\n\\set teller :row % 100\n\\set delta random(-5000, 5000)
        BEGIN;
        UPDATE accounts SET balance = balance + :delta WHERE id = :row;
        SELECT balance FROM accounts WHERE id = :row;
        UPDATE tellers SET balance = balance + :delta WHERE id = :teller;
        UPDATE branches SET balance = balance + :delta WHERE id = :branch;
        INSERT INTO history VALUES (:teller, :branch, :row, :delta, CURRENT_TIMESTAMP);
        END;",
    ),
];

pub(super) const ORM_STATEMENTS: &[Script] = &[
    ("an object", "SELECT u.id, u.email, u.name, u.created_at FROM users AS u WHERE u.id = :user LIMIT 21"),
    ("by a unique column", "SELECT id, name FROM users WHERE email = 'user' || :user::int || '@example.org'"),
    (
        "an object with its parent",
        "SELECT o.id, o.status, o.total, u.name FROM orders o JOIN users u ON u.id = o.user_id WHERE o.id = :order",
    ),
    ("existence", "SELECT EXISTS (SELECT 1 FROM orders WHERE user_id = :user)"),
    ("create", "INSERT INTO orders (user_id, status, total) VALUES (:user, 'new', 19.90) RETURNING id, created_at"),
    (
        "lock and save",
        "BEGIN;
        SELECT id, status, total FROM orders WHERE id = :order FOR UPDATE;
        UPDATE orders SET status = 'paid', paid_at = now() WHERE id = :order RETURNING total;
        COMMIT;",
    ),
];

pub(super) const PAGES: &[Script] = &[
    ("by a foreign key", "SELECT id, status, total FROM orders WHERE user_id = :user ORDER BY id DESC LIMIT 20"),
    ("by an expression", "SELECT id, upper(name) FROM users WHERE lower(email) = 'user:user@example.org'"),
    ("after a key", "SELECT id, status, total, created_at FROM orders WHERE id > :order ORDER BY id LIMIT 150"),
    (
        "with counts",
        "SELECT o.id, (SELECT count(*) FROM items i WHERE i.order_id = o.id) FROM orders o
            WHERE o.user_id = :user ORDER BY o.id",
    ),
    (
        "with nested JSON",
        "SELECT o.id, json_agg(json_build_object('item', i.id, 'quantity', i.quantity)) FROM orders o
            JOIN items i ON i.order_id = o.id WHERE o.user_id = :user GROUP BY o.id ORDER BY o.id",
    ),
];

/// Statements that are sent in pipelines, in which `:second` rises.
pub(super) const BATCHES: &[Script] = &[
    ("tags", "INSERT INTO readings (tbname, device, ts, v) VALUES ('d1', 1, to_timestamp(:second::float8), :row)"),
    ("casts", "INSERT INTO events VALUES (timestamptz 'epoch' + :second::int * interval '1 s', :row::int)"),
    ("RETURNING", "INSERT INTO events VALUES (to_timestamp(:second::float8), :row) RETURNING ts"),
    ("a SERIAL key", "INSERT INTO tickets (v) VALUES (:row) RETURNING id"),
    ("UPDATE", "UPDATE accounts SET balance = balance + 1 WHERE id = :second % 1000"),
];

/// The orders of each user, and the items of each order.
const ORDERS_PER_USER: usize = 10;
const ITEMS_PER_ORDER: usize = 3;

fn count_users(arguments: &Arguments) -> usize {
    arguments.rows.div_ceil(ORDERS_PER_USER * ITEMS_PER_ORDER)
}

/// Returns the lines that choose the random variables of a script.
pub(super) fn choose_variables(arguments: &Arguments) -> String {
    let users = count_users(arguments);
    [("row", arguments.rows), ("device", arguments.hosts), ("user", users), ("order", users * ORDERS_PER_USER)]
        .map(|(name, count)| format!("\\set {name} random(1, {count})\n"))
        .concat()
}

/// Creates and fills the tables. It panics if a lookup returns a wrong row.
pub(super) async fn load_tables(subject: &BenchSubject, arguments: &Arguments) {
    let series = match subject.dialect {
        Dialect::Marigraph => {
            "CREATE STABLE readings (ts timestamp, v int) TAGS (device int);
            CREATE TABLE events (ts timestamp, v int) WITH (kind = 'series')"
        }
        _ => {
            "CREATE TABLE readings (tbname text, ts timestamptz, v int, device int);
            CREATE INDEX ON readings (device, ts);
            CREATE TABLE events (ts timestamptz, v int); CREATE INDEX ON events (ts)"
        }
    };
    let (rows, devices, users) = (arguments.rows, arguments.hosts, count_users(arguments));
    let orders = users * ORDERS_PER_USER;
    let script = format!(
        "{series};
        CREATE TABLE tickets (id serial PRIMARY KEY, v int);
        CREATE TABLE accounts (id int PRIMARY KEY, name text, balance bigint);
        CREATE TABLE leftovers (id int PRIMARY KEY, name text);
        CREATE TABLE branches (id int PRIMARY KEY, balance bigint);
        CREATE TABLE tellers (id int PRIMARY KEY, balance bigint);
        CREATE TABLE history (teller int, branch int, account int, delta int, booked_at timestamp);
        CREATE TABLE users (id serial PRIMARY KEY, email text NOT NULL UNIQUE, name text,
            created_at timestamptz DEFAULT now());
        CREATE TABLE orders (id bigserial PRIMARY KEY, user_id int NOT NULL REFERENCES users,
            status varchar(10) CHECK (status <> ''), total numeric(10, 2), created_at timestamptz DEFAULT now(),
            paid_at timestamptz);
        CREATE TABLE items (id bigserial PRIMARY KEY, order_id bigint REFERENCES orders, quantity int);
        CREATE INDEX ON users (lower(email)); CREATE INDEX ON orders (user_id); CREATE INDEX ON items (order_id);
        INSERT INTO readings (tbname, ts, v, device)
            SELECT 'd' || n % {devices} + 1, to_timestamp(1451606400 + n / {devices} * 10), n, n % {devices} + 1
            FROM generate_series(0, {rows} - 1) n;
        INSERT INTO accounts SELECT n, 'account ' || n, n * 7 FROM generate_series(1, {rows}) n ORDER BY n;
        INSERT INTO leftovers SELECT id, name FROM accounts ORDER BY id;
        INSERT INTO branches SELECT n, 0 FROM generate_series(0, 9) n;
        INSERT INTO tellers SELECT n, 0 FROM generate_series(0, 99) n;
        INSERT INTO users (email, name) SELECT 'user' || n || '@example.org', 'User ' || n
            FROM generate_series(1, {users}) n ORDER BY n;
        INSERT INTO orders (user_id, status, total) SELECT n::bigint * 7919 % {users} + 1, 'new', n % 10000 / 100.0
            FROM generate_series(1, {orders}) n ORDER BY n;
        INSERT INTO items (order_id, quantity) SELECT n / {ITEMS_PER_ORDER} + 1, n % 5
            FROM generate_series(0, {orders} * {ITEMS_PER_ORDER} - 1) n ORDER BY n"
    );
    for sql in script.split(';') {
        subject.run(sql).await;
    }
    subject.flush_and_compact().await;

    let newest = subject.query_number(&NEWEST.replace("ts, v", "v").replace(":device", "1")).await;
    let balance = subject.query_number(&LOOKUP.replace("name, ", "").replace(":row", "1")).await;
    assert_eq!((newest as usize, balance), ((rows - 1) / devices * devices, 7.0), "{}", subject.name);
}
