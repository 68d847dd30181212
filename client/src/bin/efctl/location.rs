//! Makes the locations of savepoints absolute, because the coordinator has another working directory.

/// A savepoint's id, which has no slash, or a URL is returned unchanged.
pub fn absolute(place: &str) -> String {
    if !place.contains('/') || place.contains("://") {
        return place.to_string();
    }
    std::path::absolute(place).map_or_else(|_| place.to_string(), |path| path.display().to_string())
}

/// A URL is returned unchanged.
pub fn absolute_directory(place: &str) -> String {
    match place {
        "" => String::new(),
        place if place.contains('/') => absolute(place),
        place => absolute(&format!("./{place}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_paths_are_made_absolute_for_the_coordinator() {
        let here = std::env::current_dir().expect("a directory");
        let below = |path: &str| here.join(path).display().to_string();
        let cases = [
            ("sp-1", "sp-1".to_string(), below("sp-1")),
            ("./sp-1", below("sp-1"), below("sp-1")),
            ("a/b", below("a/b"), below("a/b")),
            ("/a/b", "/a/b".into(), "/a/b".into()),
            ("s3://bucket/a", "s3://bucket/a".into(), "s3://bucket/a".into()),
            ("", String::new(), String::new()),
        ];
        for (given, either, directory) in cases {
            assert_eq!((absolute(given), absolute_directory(given)), (either, directory), "{given}");
        }
    }
}
