//! Tests `-o json` of the commands that change something, and `get`, `describe` and `delete` of tokens and members.

use super::*;
use ef_proto::wire::generated::access::Member;
use serde_json::Value;

async fn run_line(fake: &Fake, line: &str) -> CommandResult {
    efctl(fake, &Vec::from_iter(line.split(' '))).await
}

#[tokio::test]
async fn stdout_has_only_the_json_result() {
    let fake = Fake::start(|world| {
        small(world);
        world.event(1, "STATE", "running");
        world.log(1, "w1", "started");
        world.savepoint_states.push_back("COMPLETED");
    });

    for (line, pointer, expected) in [
        ("checkpoint pumps", "/job", "pumps-1"),
        ("savepoint pumps --wait", "/state", "COMPLETED"),
        ("delete savepoint sp-1", "/state", "DISPOSED"),
        ("rescale pumps -p 2 --wait", "/job", "pumps-1"),
        ("stop --savepoint pumps", "/savepoint", "sp-2"),
        ("delete job pumps --wait=false", "/savepoint", "sp-3"),
        ("cancel pumps --dry-run", "/job", "pumps-1"),
        ("cordon w1", "/id", "w1"),
        ("drain w1 --wait", "/worker/id", "w1"),
        ("delete worker w1", "/id", "w1"),
        ("describe tier cloud", "/tier", "cloud"),
        ("events pumps", "/message", "running"),
        ("logs pumps", "/message", "started"),
        ("top", "/jobs/0/id", "pumps-1"),
        ("token create --role viewer", "/text", "ef1.-.t1.SECRET"),
        ("get token t1", "/role", "viewer"),
        ("delete token t1", "/state", "REVOKED"),
        ("ca replace", "/root", "root-2"),
    ] {
        let result = run_line(&fake, &format!("{line} -o json")).await;
        assert!(!result.err.contains("SECRET"), "{line}: {result:?}");
        let document: Value = serde_json::from_str(&result.done()).expect(line);
        assert_eq!(document.pointer(pointer).and_then(Value::as_str), Some(expected), "{line}: {document}");
    }
    assert_has(fake.world().asked("stop_job")[0], &["savepoint: Some(\"\")"]);
}

#[tokio::test]
async fn member_needs_a_role_only_if_its_name_is_ambiguous() {
    let fake = Fake::start(|world| {
        for (role, name) in [("worker", "w1"), ("worker", "hall"), ("site", "hall")] {
            world.access.members.push(Member { role: role.into(), name: name.into(), ..Member::default() });
        }
    });

    assert_has(&run_line(&fake, "describe member w1").await.done(), &["Role:", "worker\n", "Expires in:"]);
    assert_eq!(run_line(&fake, "delete member w1").await.done(), "worker w1 revoked\n");
    assert_has(&run_line(&fake, "delete member hall").await.failed(2), &["--role site"]);
    assert_eq!(run_line(&fake, "delete member hall --role site").await.done(), "site hall revoked\n");
    assert_has(&run_line(&fake, "delete member w9").await.failed(3), &["efctl get members"]);
}

#[tokio::test]
async fn misplaced_arguments_of_savepoint_are_not_ignored() {
    let fake = Fake::start(|world| {
        small(world);
        world.savepoint_states.push_back("COMPLETED");
    });

    assert_has(&run_line(&fake, "savepoint pumps --wait 30s").await.err, &["--wait=30s"]);
    assert_has(&run_line(&fake, "savepoint dispose sp-1").await.failed(3), &["no job `dispose`"]);
    assert!(fake.world().asked("dispose_savepoint").is_empty());
}
