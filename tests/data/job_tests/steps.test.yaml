job: job.sql
tests:
  - name: messages, files and recordings have metadata
    variables: {sql: "SELECT topic, received, v FROM readings"}
    steps:
      - send:
          table: readings
          metadata: {topic: plant/a}
          messages: ['[{"v": 1}, {"v": 2}]', {topic: plant/b, base64: eyJ2IjozfQ==}, nonsense, ""]
      - expect: {result: [{topic: plant/a, v: 1}, {topic: plant/a, v: 2}, {topic: plant/b, v: 3}], bad_rows: 1, tombstones: 1}
      - restart
      - send: {table: readings, file: plain.ndjson, metadata: {topic: plant/c}}
      - expect: {result: [{v: 2}, {v: 1}], tombstones: 0}
      - send: {table: readings, file: recorded.ndjson}
      - expect:
          result:
            - {topic: plant/a, received: 2026-01-01T00:00:00Z}
            - {topic: plant/b, received: 2026-01-01T00:00:02.5Z}

  - name: late and undecodable rows reach their tables
    variables:
      sql: >-
        CREATE TABLE late (v DOUBLE) WITH ('connector' = 'print');
        CREATE TABLE errors (raw STRING) WITH ('connector' = 'print');
        CREATE TABLE kept WITH ('late.table' = 'late', 'error.table' = 'errors') LIKE readings;
        SELECT SUM(v) AS total FROM TUMBLE(TABLE kept, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY window_start, window_end
    steps:
      - send:
          table: kept
          metadata: {topic: plant/a}
          rows: [{ts: "2026-01-01 00:00:10", v: 1}, {ts: "2026-01-01 00:01:01", v: 2}]
      - restart: {parallelism: 3}
      - send: {table: kept, metadata: {topic: plant/a}, messages: [payload: {ts: "2026-01-01 00:00:20", v: 4}, oops]}
      - expect: {result: [total: 1], late: [v: 4], errors: [raw: oops], late_rows: 1, bad_rows: 1}
      - end:
      - restart:
      - expect: {result: [total: 2]}

  - name: a timer fires at its time in a long wait
    variables:
      sql: >-
        SELECT COUNT(*) AS n, NOW() AS fired
        FROM TUMBLE(TABLE nearby, DESCRIPTOR(proc), INTERVAL '7' MINUTE) GROUP BY window_start, window_end
    start: 2026-01-01T02:00:00+02:00
    steps:
      - send: {table: nearby, rows: [v: 1]}
      - wait: 10 min
      - expect: {result: [{n: 1, fired: 2026-01-01T00:07:00Z}]}

  - name: a window waits for the results of a window upstream when the clock jumps
    variables:
      sql: >-
        SET 'table.exec.source.idle-timeout' = '10 s';
        CREATE VIEW hours AS SELECT window_time AS ts, SUM(v) AS v
        FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' HOUR) GROUP BY pump, window_start, window_end, window_time;
        SELECT SUM(v) AS total FROM TUMBLE(TABLE hours, DESCRIPTOR(ts), INTERVAL '2' HOUR) GROUP BY window_start, window_end
    parallelism: 3
    steps:
      - send:
          table: readings
          rows:
            - {pump: a, ts: "2026-01-01 00:30:00", v: 1}
            - {pump: b, ts: "2026-01-01 01:10:00", v: 2}
            - {pump: c, ts: "2026-01-01 01:10:00", v: 4}
            - {pump: d, ts: "2026-01-01 01:10:00", v: 8}
      - wait: 1 d
      - expect: {result: [total: 15]}

  - name: state expires
    variables:
      sql: >-
        SET 'table.exec.state.ttl' = '1 h';
        SELECT pump, SUM(v) OVER (PARTITION BY pump ORDER BY proc) AS total FROM nearby
    steps:
      - send: {table: nearby, rows: [{pump: a, v: 1}]}
      - wait: 59 min
      - send: {table: nearby, rows: [{pump: a, v: 2}]}
      - wait: 3 h
      - send: {table: nearby, rows: [{pump: a, v: 4}]}
      - expect: {result: [total: 1, total: 3, total: 4]}

  - name: keys and tombstones update a table
    variables: {sql: "SELECT pump, high FROM limits"}
    steps:
      - send: {table: limits, messages: [{key: a, payload: {high: 1}}, {key: b, partition: 1, payload: {high: 2}}]}
      - send: {table: limits, rows: [{pump: a, high: 3}, {pump: c, high: 4}]}
      - expect: {result: [{pump: a, high: 3}, {pump: b, high: 2}, {pump: c, high: 4}]}
      - restart: {parallelism: 3}
      - send: {table: limits, messages: [{key: b, partition: 1, payload: null}]}
      - send: {table: limits, rows: [{_op: -D, pump: c}]}
      - expect: {result: [{pump: a, high: 3}]}

  - name: rules apply to later rows
    variables:
      sql: >-
        SELECT r.v, NOW() AS seen FROM readings AS r
        JOIN limits FOR SYSTEM_TIME AS OF r.proc AS l ON l.pump = r.pump AND r.v > l.high
    steps:
      - send: {table: limits, rows: [{pump: a, high: 1}]}
      - send: {table: readings, rows: [{pump: a, v: 2}]}
      - restart
      - send: {table: limits, rows: [{pump: a, high: 5}]}
      - send: {table: readings, rows: [{pump: a, v: 3}, {pump: a, v: 6}]}
      - expect: {result: [{v: 2, seen: 2026-01-01T00:00:00Z}, {v: 6}]}

  - name: an empty MQTT message deletes its rule
    variables:
      sql: >-
        CREATE TABLE retained (id INT, high DOUBLE NOT NULL, PRIMARY KEY (id) NOT ENFORCED)
        WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:1883', 'topic' = 'rules/+', 'format' = 'json',
        'on-empty-message' = 'delete');
        CREATE VIEW doubled AS SELECT id, 2 * high AS high FROM retained;
        SELECT l.id FROM readings AS r JOIN doubled FOR SYSTEM_TIME AS OF r.proc AS l ON r.v > l.high
    steps:
      - send: {table: retained, metadata: {topic: rules/a}, messages: ['{"id": 1, "high": 1}']}
      - send: {table: retained, metadata: {topic: rules/b}, messages: ['{"id": 2, "high": 1}']}
      - restart
      - send: {table: retained, metadata: {topic: rules/a}, messages: [""]}
      - send: {table: readings, rows: [{pump: a, v: 3}]}
      - expect: {result: [id: 2], tombstones: 1}

  - name: nothing is computed from the NULLs of an MQTT deletion
    variables:
      sql: >-
        CREATE TABLE retained (id INT, high INT, a AS 30 / COALESCE(high, 0), PRIMARY KEY (id) NOT ENFORCED)
        WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:1883', 'topic' = 'rules/+', 'format' = 'json',
        'on-empty-message' = 'delete');
        CREATE VIEW rates AS SELECT id, high, a, 60 / COALESCE(high, 0) AS b FROM retained;
        SELECT l.id, l.a, l.b FROM readings AS r
        JOIN rates FOR SYSTEM_TIME AS OF r.proc AS l ON r.v = 90 / COALESCE(l.high, 0)
    steps:
      - send: {table: retained, metadata: {topic: rules/a}, messages: ['{"id": 1, "high": 30}']}
      - send: {table: retained, metadata: {topic: rules/b}, messages: ['{"id": 2, "high": 30}']}
      - send: {table: retained, metadata: {topic: rules/a}, messages: [""]}
      - send: {table: readings, rows: [{pump: a, v: 3}]}
      - expect: {result: [{id: 2, a: 1, b: 2}], tombstones: 1}

  - name: lookups and files have headers
    variables:
      sql: >-
        SELECT r.pump, p.hall, h.hall AS listed FROM readings AS r
        LEFT JOIN pumps FOR SYSTEM_TIME AS OF r.proc AS p ON p.pump = r.pump LEFT JOIN halls AS h ON h.pump = r.pump
    lookups: {pumps: halls.csv}
    steps:
      - send: {table: halls, file: halls.csv}
      - send: {table: readings, rows: [pump: p2, pump: p9]}
      - expect: {result: [{pump: p2, hall: B, listed: B}, {pump: p9, hall: null, listed: null}]}

  - name: a revision keeps its state at all sites
    variables:
      sql: SELECT pump, total FROM minutes
      next: SELECT pump, 10 * total AS total FROM minutes
    sites: {north: {tier: gateway}, south: {tier: gateway}}
    steps:
      - send: {table: readings, site: north, rows: [{pump: a, ts: "2026-01-01 00:00:10", v: 1}]}
      - restart: {job: next.sql}
      - send: {table: readings, site: south, rows: [{pump: a, ts: "2026-01-01 00:00:20", v: 2}]}
      - restart
      - end
      - expect: {result@cloud: [total: 30]}

  - name: a revision needs consent to drop state
    variables: {sql: "SELECT total FROM minutes", next: "SELECT v AS total FROM readings"}
    steps:
      - send: {table: readings, rows: [{pump: a, ts: "2026-01-01 00:00:10", v: 1}]}
      - restart: {job: next.sql, refused: is dropped}
      - restart: {job: next.sql, allow-non-restored-state: true}
      - send: {table: readings, rows: [v: 2]}
      - end
      - expect: {result: [total: 2]}

  - name: windows wait for an offline site only as long as the table allows
    variables:
      sql: >-
        CREATE TABLE held WITH ('offline.max-hold' = '10 min', 'topic' = '${site:line}/v') LIKE readings;
        SELECT MAX(topic) AS topic FROM TUMBLE(TABLE held, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY window_start, window_end
    sites: {north: {tier: gateway, labels: {line: n}}, south: {tier: gateway, labels: {line: s}}}
    steps:
      - cut: north
      - send: {table: held, site: south, rows: [ts: "2026-01-01 00:00:10", ts: "2026-01-01 00:01:10"]}
      - wait: 9 min
      - expect: {result: []}
      - wait: 2 min
      - expect: {result: [topic: s/v]}

  - name: one site runs all tiers, and drops duplicates across a restart
    variables:
      sql: >-
        CREATE TABLE once (site STRING METADATA VIRTUAL) WITH ('mqtt.dedup.key' = 'note') LIKE readings;
        SELECT site, note FROM once /*+ OPTIONS('qos' = '2') */
    site: north
    steps:
      - send: {table: once, rows: [note: 007, note: no]}
      - restart
      - send: {table: once, rows: [note: 007]}
      - expect: {result: [{site: north, note: "007"}, {note: "no"}], duplicates: 1}

  - name: a sink rejects what it cannot write
    variables:
      sql: >-
        CREATE TABLE errors (raw STRING) WITH ('connector' = 'print');
        CREATE TABLE alarms (pump STRING, v DOUBLE NOT NULL) WITH (
        'connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:1', 'topic' = 'a/{pump}', 'format' = 'json', 'error.table' = 'errors');
        INSERT INTO alarms SELECT pump, v FROM readings
    ignore: [errors]
    steps:
      - send: {table: readings, rows: [{pump: a, v: 1}, {pump: "#", v: 2}, {pump: b}]}
      - expect: {alarms: [pump: a], dropped_rows: 2}

  - name: values are compared by type, and each row finds its partner
    variables:
      sql: >-
        SELECT v, ARRAY[v / 3] AS thirds, CAST('12345678901234567890.10' AS DECIMAL(38, 2)) AS big, MAP['k', v] AS m
        FROM (VALUES (1E0), (2E0), (CAST('NaN' AS DOUBLE))) AS t (v)
    steps:
      - expect:
          tolerance: 0.001
          result: [{big: "12345678901234567890.1"}, {thirds: [0.333], m: {k: 1}}, {v: NaN}]

  - name: a site uses the model that another has helped to learn
    variables:
      sql: >-
        CREATE MODEL twice INPUT (v DOUBLE) OUTPUT (y DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'linear-regression',
        'federated' = 'true', 'federated.min-rows' = '3', 'publish.interval' = '1 min', 'publish.min-rows' = '4');
        SELECT y FROM ML_LEARN(TABLE (SELECT v, 2 * v AS label FROM readings), MODEL twice, DESCRIPTOR(label), DESCRIPTOR(v))
        WHERE y IS NOT NULL
    sites: {north: {tier: gateway}, south: {tier: gateway}}
    steps:
      - send: {table: readings, site: north, rows: [v: 1, v: 2, v: 3, v: 4, v: 5]}
      - wait: 5 min
      - send: {table: readings, site: south, rows: [v: 10]}
      - expect: {result: [y: 20], tolerance: 0.1}
