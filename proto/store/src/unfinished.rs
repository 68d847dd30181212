//! The names of unfinished files. In a directory, a file is written as `name#1` before it gets its final name. The HDFS
//! client writes `.name.tmp.1`, which callers see under the first form too.

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether this is an unfinished file. Finished objects cannot match, because `#` is escaped in their names.
pub fn is_half_written(path: &str) -> bool {
    path.rsplit_once('#').is_some_and(|(_, number)| is_number(number))
}

fn split_directory(path: &str) -> (&str, &str) {
    path.split_at(path.rfind('/').map_or(0, |at| at + 1))
}

/// The name under which callers see an unfinished file of HDFS. None for any other path.
pub fn from_hdfs(path: &str) -> Option<String> {
    let (directory, file) = split_directory(path);
    let (name, number) = file.strip_prefix('.')?.rsplit_once(".tmp.")?;
    is_number(number).then(|| format!("{directory}{name}#{number}"))
}

pub fn to_hdfs(path: &str) -> Option<String> {
    let (directory, file) = split_directory(path);
    let (name, number) = file.rsplit_once('#')?;
    is_number(number).then(|| format!("{directory}.{name}.tmp.{number}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_files_of_hdfs_have_the_names_of_local_ones() {
        for (hdfs, local) in [("chk/07/.manifest.tmp.12", "chk/07/manifest#12"), (".a.sst.tmp.1", "a.sst#1")] {
            assert_eq!((from_hdfs(hdfs).as_deref(), to_hdfs(local).as_deref()), (Some(local), Some(hdfs)));
        }
        for other in ["chk/07/manifest", ".a/b.tmp.1", "a/.b.tmp.", "a#1/b"] {
            assert_eq!((from_hdfs(other), to_hdfs(other)), (None, None));
        }
    }
}
