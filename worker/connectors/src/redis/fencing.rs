//! Finds stale connections that could still write outdated data: this subtask's own broken one, whose last bytes may be
//! in flight, and those of earlier runs of the job on unreachable workers. Redis lists its connections by name,
//! and can kill them.

/// The name of a Redis connection, which identifies its owner: `edgeflow:<job and operator>:<incarnation>:<subtask>`.
/// The incarnation is the number of the job's run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisClientName {
    /// A hash of the job and operator ids, shared by all connections of this sink.
    pub family: u64,
    pub incarnation: u64,
    pub subtask: u32,
}

impl std::fmt::Display for RedisClientName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "edgeflow:{:016x}:{}:{}", self.family, self.incarnation, self.subtask)
    }
}

impl RedisClientName {
    fn parse(text: &str) -> Option<RedisClientName> {
        let mut parts = text.strip_prefix("edgeflow:")?.split(':');
        let family = u64::from_str_radix(parts.next()?, 16).ok()?;
        let incarnation = parts.next()?.parse().ok()?;
        let subtask = parts.next()?.parse().ok()?;
        parts.next().is_none().then_some(RedisClientName { family, incarnation, subtask })
    }
}

/// The other Redis connections of the same sink: stale ones to kill, and any of a newer run of the job.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CompetingConnections {
    /// Ids of connections that must be killed before this one writes.
    pub past: Vec<u64>,
    /// Set if a newer run of the job writes to this Redis server, which makes this run a zombie: the newest run's number.
    pub newer: Option<u64>,
}

/// `list`: the output of CLIENT LIST. `own`: the id of this connection.
pub fn rivals(list: &str, us: &RedisClientName, own: u64) -> CompetingConnections {
    let mut found = CompetingConnections::default();
    for line in list.lines() {
        let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name));
        let id = field("id=").and_then(|id| id.parse::<u64>().ok());
        let (Some(id), Some(name)) = (id, field("name=").and_then(RedisClientName::parse)) else { continue };
        if name.family != us.family || id == own {
            continue;
        }
        if name.incarnation > us.incarnation {
            found.newer = found.newer.max(Some(name.incarnation));
        } else if name.incarnation < us.incarnation || name.subtask == us.subtask {
            found.past.push(id);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(family: u64, incarnation: u64, subtask: u32) -> RedisClientName {
        RedisClientName { family, incarnation, subtask }
    }

    #[test]
    fn names_read_back() {
        let us = name(0xabc, 7, 3);
        assert_eq!(us.to_string(), "edgeflow:0000000000000abc:7:3");
        assert_eq!(RedisClientName::parse(&us.to_string()), Some(us));
        for other in ["", "edgeflow:", "edgeflow:x:1:2", "edgeflow:1:2", "edgeflow:1:2:3:4", "somebody"] {
            assert_eq!(RedisClientName::parse(other), None, "{other}");
        }
    }

    #[test]
    fn own_broken_connections_and_those_of_earlier_deployments_are_stale() {
        let us = name(1, 5, 0);
        let lines = [
            (10, name(1, 5, 0), "before it broke"),
            (11, name(1, 5, 0), "own"),
            (12, name(1, 5, 1), "another subtask"),
            (13, name(1, 4, 0), "earlier"),
            (14, name(1, 4, 2), "earlier, and there are fewer subtasks now"),
            (15, name(2, 4, 0), "another job"),
        ];
        let list: String =
            lines.iter().map(|(id, name, _)| format!("id={id} addr=1.2.3.4:5 name={name} age=1\n")).collect();
        let list = format!("{list}id=16 addr=x name= age=1\nnonsense\n");
        assert_eq!(rivals(&list, &us, 11), CompetingConnections { past: vec![10, 13, 14], newer: None });
        assert_eq!(rivals(&list, &name(1, 3, 0), 99).newer, Some(5));
    }
}
