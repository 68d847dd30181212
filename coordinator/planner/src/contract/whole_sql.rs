//! Ties the SQL that a site receives, which is reduced to its part of a job, to the job's whole SQL.

use ef_proto::keys::hash_bytes;

const COMMENT_START: &str = "-- Reduced to the part of this site, from the SQL ";

/// The comment that ends reduced SQL. It is the same for a job's whole SQL and for all its reductions.
pub fn identify_whole_sql(sql: &str) -> String {
    match sql.rsplit('\n').next() {
        Some(last_line) if last_line.starts_with(COMMENT_START) => last_line.to_owned(),
        // The hash is too short to confirm a guess of what the reduction has left out.
        _ => format!("{COMMENT_START}{:05x}", hash_bytes(sql.as_bytes()) & 0xf_ffff),
    }
}
