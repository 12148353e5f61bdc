//! The tables and queries of TPC-H. The `tpchgen` crate supplies the rows and the query templates.

use std::fmt::Display;
use std::io::{BufWriter, Write};
use std::path::Path;

use tpchgen::generators::{
    CustomerGenerator, LineItemGenerator, NationGenerator, OrderGenerator, PartGenerator, PartSuppGenerator,
    RegionGenerator, SupplierGenerator,
};

/// The name, primary key and columns of each table. `money` stands for `numeric(15,2)`.
const TABLES: [(&str, &str, &str); 8] = [
    ("region", "r_regionkey", "r_regionkey int, r_name text, r_comment text"),
    ("nation", "n_nationkey", "n_nationkey int, n_name text, n_regionkey int, n_comment text"),
    (
        "supplier",
        "s_suppkey",
        "s_suppkey int, s_name text, s_address text, s_nationkey int, s_phone text, s_acctbal money, s_comment text",
    ),
    (
        "customer",
        "c_custkey",
        "c_custkey int, c_name text, c_address text, c_nationkey int, c_phone text, c_acctbal money, \
         c_mktsegment text, c_comment text",
    ),
    (
        "part",
        "p_partkey",
        "p_partkey int, p_name text, p_mfgr text, p_brand text, p_type text, p_size int, p_container text, \
         p_retailprice money, p_comment text",
    ),
    (
        "partsupp",
        "ps_partkey, ps_suppkey",
        "ps_partkey int, ps_suppkey int, ps_availqty int, ps_supplycost money, ps_comment text",
    ),
    (
        "orders",
        "o_orderkey",
        "o_orderkey int, o_custkey int, o_orderstatus text, o_totalprice money, o_orderdate date, \
         o_orderpriority text, o_clerk text, o_shippriority int, o_comment text",
    ),
    (
        "lineitem",
        "l_orderkey, l_linenumber",
        "l_orderkey int, l_partkey int, l_suppkey int, l_linenumber int, l_quantity money, l_extendedprice money, \
         l_discount money, l_tax money, l_returnflag text, l_linestatus text, l_shipdate date, l_commitdate date, \
         l_receiptdate date, l_shipinstruct text, l_shipmode text, l_comment text",
    ),
];

/// The indexes without which PostgreSQL takes minutes for the correlated queries.
pub(crate) const INDEXES: [&str; 2] =
    ["CREATE INDEX ON lineitem (l_partkey, l_suppkey)", "CREATE INDEX ON orders (o_custkey)"];

/// The validation parameters of each query, separated by commas.
const PARAMETERS: [&str; 22] = [
    "90",
    "15,BRASS,EUROPE",
    "BUILDING,1995-03-15",
    "1993-07-01",
    "ASIA,1994-01-01",
    "1994-01-01,0.06,24",
    "FRANCE,GERMANY",
    "BRAZIL,AMERICA,ECONOMY ANODIZED STEEL",
    "green",
    "1993-10-01",
    "GERMANY,0.0001",
    "MAIL,SHIP,1994-01-01",
    "special,requests",
    "1995-09-01",
    "1996-01-01",
    "Brand#45,MEDIUM POLISHED,49,14,23,45,19,3,36,9",
    "Brand#23,MED BOX",
    "300",
    "Brand#12,Brand#23,Brand#34,1,10,20",
    "forest,1994-01-01,CANADA",
    "SAUDI ARABIA",
    "13,31,23,29,30,18,17",
];

/// Returns the name and the CREATE TABLE statement of each table.
pub(crate) fn define_tables(with_keys: bool) -> [(&'static str, String); 8] {
    TABLES.map(|(name, key, columns)| {
        let key = if with_keys { format!(", PRIMARY KEY ({key})") } else { String::new() };
        (name, format!("CREATE TABLE {name} ({}{key})", columns.replace("money", "numeric(15,2)")))
    })
}

/// Writes each table to a file of its name in `folder`, with `|` between the values. Returns the number of rows.
pub(crate) fn write_tables(folder: &Path, scale: f64) -> std::io::Result<usize> {
    Ok(write_rows(&folder.join("region"), RegionGenerator::new(scale, 1, 1).iter())?
        + write_rows(&folder.join("nation"), NationGenerator::new(scale, 1, 1).iter())?
        + write_rows(&folder.join("supplier"), SupplierGenerator::new(scale, 1, 1).iter())?
        + write_rows(&folder.join("customer"), CustomerGenerator::new(scale, 1, 1).iter())?
        + write_rows(&folder.join("part"), PartGenerator::new(scale, 1, 1).iter())?
        + write_rows(&folder.join("partsupp"), PartSuppGenerator::new(scale, 1, 1).iter())?
        + write_rows(&folder.join("orders"), OrderGenerator::new(scale, 1, 1).iter())?
        + write_rows(&folder.join("lineitem"), LineItemGenerator::new(scale, 1, 1).iter())?)
}

fn write_rows(file: &Path, rows: impl Iterator<Item = impl Display>) -> std::io::Result<usize> {
    let mut out = BufWriter::new(std::fs::File::create(file)?);
    let mut count = 0;
    for row in rows {
        writeln!(out, "{}", row.to_string().trim_end_matches('|'))?;
        count += 1;
    }
    out.flush().map(|()| count)
}

/// Returns the name and the text of each query. All engines run the same text.
pub(crate) fn list_queries() -> Vec<(String, String)> {
    (1..).zip(PARAMETERS).map(|(number, values)| (format!("Q{number}"), format_query(number, values))).collect()
}

fn format_query(number: i32, values: &str) -> String {
    let template = tpchgen::q_and_a::queries::query(number).expect("TPC-H has 22 queries");
    let mut text =
        template.split_whitespace().collect::<Vec<_>>().join(" ").replace("day (3)", "day").replace(":s", "");
    // Backwards, because `:1` is the start of `:10`.
    for (index, value) in values.split(',').collect::<Vec<_>>().iter().enumerate().rev() {
        text = text.replace(&format!(":{}", index + 1), value);
    }
    let statements: Vec<&str> = text.split(';').collect();
    match number {
        2 | 18 | 21 => format!("{} limit 100", statements[0]),
        3 => format!("{} limit 10", statements[0]),
        10 => format!("{} limit 20", statements[0]),
        15 => format!("{}){}", statements[0].replace("create view", "with").replace(" as ", " as ("), statements[1]),
        _ => statements[0].to_owned(),
    }
}
