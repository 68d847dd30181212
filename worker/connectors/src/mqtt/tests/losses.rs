//! Tests that messages which a source cannot turn into rows are kept, or else counted.

use super::*;

#[test]
fn message_with_one_bad_field_is_kept_whole() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let mut source = source(&broker, &[], &at("j", Some(directory.path())), &[]).unwrap();
    let mut client = broker.accept(false);
    let payload = format!("{{\"note\":\"{}\",\"id\":-70.5}}", "x".repeat(20_000));
    client.publish((1, 1, false), "a", &[], &payload);
    read(&mut source, |_, came| came.errors.len() == 1);
    checkpoint(&mut source, 1);

    let path = directory.path().join("j/1/bad-messages-0.jsonl");
    let line: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    assert_eq!((line["topic"].as_str(), line["payload"].as_str()), (Some("a"), Some(payload.as_str())));
    assert!(line["error"].as_str().unwrap().contains("column \"id\""), "{}", line["error"]);
    assert!(source.list_warnings().iter().any(|warning| warning.detail.contains(path.to_str().unwrap())));
}

#[test]
fn lost_session_is_counted_also_before_the_first_message() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let context = at("j", Some(directory.path()));
    let mut restored = Vec::new();

    for (has_session, lost) in [(false, 0), (true, 0), (false, 1)] {
        let mut source = source(&broker, &[], &context, &restored).unwrap();
        let mut client = broker.accept(has_session);
        assert_eq!(client.next(), ClientPacket::Subscribe(vec!["a".into()], vec![]));
        let lists_filters =
            |source: &MqttSourceReader| source.position().unwrap().windows(10).any(|it| it == b"subscribed");
        read(&mut source, |source, _| source.is_connected() && lists_filters(source));
        read(&mut source, |source, _| counted(source)[Counter::LostRows] >= lost);

        assert_eq!(counted(&source)[Counter::LostRows], lost);
        assert_eq!(list_subjects(&source), vec!["the broker has lost this client's session"; lost as usize]);
        restored = vec![checkpoint(&mut source, 1)];
        drop((source, client));
    }
}

#[test]
fn lost_session_is_counted_by_each_replay_until_a_checkpoint_has_it() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let context = at("j", Some(directory.path()));
    let mut restored = Vec::new();

    let runs = [(1, false, 0, true), (2, false, 1, false), (3, true, 1, true), (4, true, 0, true)];
    for (id, has_session, lost, takes_checkpoint) in runs {
        let mut source = source(&broker, &[], &context, &restored).unwrap();
        let mut client = broker.accept(has_session);
        client.publish((1, id as u16, false), "a", &[], &format!("{{\"id\":{id}}}"));
        read(&mut source, |_, came| came.ids.contains(&id));

        assert_eq!(counted(&source)[Counter::LostRows], lost, "run {id}");
        assert_eq!(list_subjects(&source), vec!["the broker has lost this client's session"; lost as usize]);
        if takes_checkpoint {
            restored = vec![checkpoint(&mut source, 1)];
        }
        drop((source, client));
    }
}

#[test]
fn missing_log_is_counted_by_each_start_until_a_checkpoint_has_it() {
    let (broker, directory) = (MockBroker::start(), tempfile::tempdir().unwrap());
    let context = at("j", Some(directory.path()));
    let mut restored = Vec::new();

    for (id, lost, takes_checkpoint) in [(1, 0, true), (2, 1, false), (3, 1, true), (4, 0, true)] {
        let mut source = source(&broker, &[("ingest.log.on-gap", "continue")], &context, &restored).unwrap();
        let mut client = broker.accept(id > 1);
        client.publish((1, id as u16, false), "a", &[], &format!("{{\"id\":{id}}}"));
        read(&mut source, |_, came| came.ids.contains(&id));

        assert_eq!(counted(&source)[Counter::LostRows], lost, "run {id}");
        if takes_checkpoint {
            restored = vec![checkpoint(&mut source, 1)];
        }
        drop((source, client));
        if id == 1 {
            std::fs::remove_dir_all(directory.path().join("j/1")).unwrap();
        }
    }
}
