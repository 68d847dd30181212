//! The syntax of the options `'nodes'` and `'browse'`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// The longest node id or path. Every row carries both.
pub const NAME_BYTES_MAX: usize = 1024;

/// The namespace of a node id. An index may change when the server restarts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeNamespace {
    Index(u16),
    Uri(String),
}

/// An entry of `'nodes'`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedNode {
    pub text: String,
    pub namespace: NodeNamespace,
    /// The rest of the id, such as `s=Speed`.
    pub identifier: String,
}

/// Parses `'nodes'`, or returns the invalid entry. A comma separates two ids only if the start of an id follows it,
/// because identifiers such as `s=Matrix[1,2]` have commas.
pub fn parse_nodes(list: &str) -> Result<Vec<ListedNode>, &str> {
    let is_separator = |comma: &usize| {
        let rest = list[comma + 1..].trim_start();
        rest.is_empty() || ["ns=", "nsu=", "i=", "s=", "g=", "b="].iter().any(|start| rest.starts_with(start))
    };

    let mut nodes = Vec::new();
    let mut start = 0;
    for end in list.match_indices(',').map(|(comma, _)| comma).filter(is_separator).chain([list.len()]) {
        let text = list[start..end].trim();
        nodes.push(parse_node(text).ok_or(text)?);
        start = end + 1;
    }
    Ok(nodes)
}

fn parse_node(text: &str) -> Option<ListedNode> {
    let (namespace, identifier) = if let Some(rest) = text.strip_prefix("nsu=") {
        let (uri, identifier) = rest.split_once(';')?;
        (NodeNamespace::Uri(uri.into()), identifier)
    } else if let Some(rest) = text.strip_prefix("ns=") {
        let (index, identifier) = rest.split_once(';')?;
        (NodeNamespace::Index(index.parse().ok()?), identifier)
    } else {
        (NodeNamespace::Index(0), text)
    };

    let is_valid = match identifier.split_once('=')? {
        ("i", number) => number.parse::<u32>().is_ok(),
        ("s", name) => !name.is_empty(),
        ("g", guid) => is_guid(guid),
        ("b", bytes) => STANDARD.decode(bytes).is_ok(),
        _ => false,
    };
    let node = ListedNode { text: text.into(), namespace, identifier: identifier.into() };
    (is_valid && text.len() <= NAME_BYTES_MAX).then_some(node)
}

fn is_guid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && text.chars().all(|c| c == '-' || c.is_ascii_hexdigit())
}

/// An entry of `'browse'`: browse names below the folder Objects. `*` matches a part of a name, and `**` any levels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrowsePattern {
    pub text: String,
    segments: Vec<String>,
}

pub fn parse_patterns(list: &str) -> Option<Vec<BrowsePattern>> {
    list.split(',').map(|text| BrowsePattern::parse(text.trim())).collect()
}

impl BrowsePattern {
    fn parse(text: &str) -> Option<BrowsePattern> {
        let mut segments: Vec<String> = text.split('/').map(str::to_owned).collect();
        segments.dedup_by(|next, previous| next == "**" && previous == "**");
        if segments.last()? == "**" {
            segments.push("*".into());
        }

        let is_valid = text.len() <= NAME_BYTES_MAX && !segments.iter().any(String::is_empty);
        is_valid.then(|| BrowsePattern { text: text.into(), segments })
    }

    /// Whether a node is selected whose path has matched this many segments.
    pub fn is_complete(&self, matched: usize) -> bool {
        matched == self.segments.len()
    }

    /// The numbers of segments that the path of a child matches, if its parent's path has matched `matched`. Wildcards
    /// skip a hidden child.
    pub fn match_child(&self, matched: usize, name: &str, is_hidden: bool) -> impl Iterator<Item = usize> + use<> {
        let is_recursive = self.segments[matched] == "**";
        let position = matched + usize::from(is_recursive);
        let segment = &self.segments[position];
        let is_match = if is_hidden { segment == name } else { matches_name(segment, name) };

        [is_match.then_some(position + 1), (is_recursive && !is_hidden).then_some(matched)].into_iter().flatten()
    }
}

fn matches_name(segment: &str, name: &str) -> bool {
    let Some((prefix, rest)) = segment.split_once('*') else { return segment == name };
    let (middle, suffix) = rest.rsplit_once('*').unwrap_or(("", rest));
    let Some(inner) = name.strip_prefix(prefix).and_then(|name| name.strip_suffix(suffix)) else { return false };

    middle.split('*').try_fold(inner, |inner, part| Some(inner.split_once(part)?.1)).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_inside_identifiers_do_not_separate_nodes() {
        let nodes = parse_nodes("ns=3;s=\"DB\".M[1,2],\n nsu=urn:a;i=7, i=2258").unwrap();
        let identifiers: Vec<_> = nodes.iter().map(|node| &node.identifier).collect();
        assert_eq!(identifiers, ["s=\"DB\".M[1,2]", "i=7", "i=2258"]);
        assert_eq!(nodes[1].namespace, NodeNamespace::Uri("urn:a".into()));

        for invalid in ["", "Speed", "ns=70000;i=1", "ns=2;i=x", "ns=2", "g=1234", "b=?", "s="] {
            assert_eq!(parse_nodes(invalid), Err(invalid));
        }
    }

    #[test]
    fn patterns_match_whole_paths() {
        for (text, path, expected) in [
            ("a/*/c", "a/b/c", true),
            ("a/*/c", "a/c", false),
            ("a/**/**/c", "a/c", true),
            ("**/c", "c/b/c", true),
            ("a/**", "a/b/c", true),
            ("a/**", "a", false),
            ("T*p*e", "Temperature", true),
            ("ab*ba", "aba", false),
            ("M[1]", "M[1]", true),
            ("**", "Server/State", false),
            ("Server/*", "Server/State", true),
        ] {
            let pattern = BrowsePattern::parse(text).unwrap();
            let mut states = vec![0];
            for name in path.split('/') {
                states.retain(|state| !pattern.is_complete(*state));
                states = states.iter().flat_map(|state| pattern.match_child(*state, name, name == "Server")).collect();
            }
            assert_eq!(states.iter().any(|state| pattern.is_complete(*state)), expected, "{text} {path}");
        }
    }
}
