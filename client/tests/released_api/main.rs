//! An application written against `ef_client` of any release still compiles and runs. Each module imports the public items
//! that its release added, and names the types of other crates as that release did. Never edit such a module: keep the old
//! name of a renamed item as a deprecated alias.

#![allow(unused_imports, deprecated, reason = "importing an item proves that it exists")]

mod release_1729d1c9;
mod release_6cf3ae30;
mod release_87444d9;
mod release_fb8fb5d;

const SQL: &str = "CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'number-of-rows' = '7'); SELECT n FROM t";
