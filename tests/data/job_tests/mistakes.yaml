# No test here may pass. Each name is the expected status, and a part of the message.
job: job.sql
variables: {sql: "SELECT pump, v FROM readings"}
tests:
  - name: "failed: `result` has other rows"
    steps:
      - &send {send: {table: readings, rows: [{pump: a, ts: "2026-01-01 00:05:00", v: 1}]}}
      - &nothing {expect: {result: []}}
  - {name: "failed: has other rows", steps: [*send, *send, expect: {result: [v: 1]}]}
  - {name: "failed: other rows", steps: [*send, expect: {result: [v: 1, v: 1]}]}
  - {name: "failed: `result`", steps: [*send, expect: {result: [v: 1.2], tolerance: 0.1}]}
  - {name: "failed: `result` has", steps: [*send, expect: {result: [v: null]}]}
  - {name: "failed: neither expected nor under `ignore`", steps: [*send, expect: {late_rows: 0}]}
  - {name: "failed: after the last step", steps: [*nothing, *send]}
  - {name: "failed: `bad_rows` is 1, expected 0 (the first", steps: [send: {table: readings, messages: [oops]}, *nothing]}
  - {name: "failed: `late_rows` is 0, expected 1", steps: [expect: {late_rows: 1}]}
  - name: "failed: `late_rows` is 1, expected 0; `null_time_rows` is 1"
    variables: {sql: "SELECT * FROM minutes"}
    steps: [*send, send: {table: readings, rows: [ts: "2026-01-01 00:00:00", v: 1]}, restart, *nothing]
  - name: "failed: the job failed"
    variables: {sql: "SELECT CAST(pump AS INT) AS n FROM readings"}
    steps: [*send, *nothing]
  - {name: "failed: was not refused", steps: [restart: {job: job.sql, refused: state}]}
  - {name: "invalid: checks nothing", steps: [*send]}
  - {name: "invalid: names no sink", steps: [expect: {}]}
  - {name: "invalid: `result` is null", steps: [expect: {result: }]}
  - {name: "invalid: would match any result", steps: [expect: {result: [{}]}]}
  - {name: "invalid: unknown sink `alarms`; accepted: `result`", steps: [expect: {alarms: []}]}
  - {name: "invalid: the sink's name is the key", steps: [expect: {table: result, rows: []}]}
  - {name: "invalid: unknown column `V`", steps: [expect: {result: [V: 1]}]}
  - {name: "invalid: unknown counter `late`", steps: [expect: {late: 1}]}
  - {name: "invalid: unknown sink or counter", ignore: [results], steps: [*nothing]}
  - {name: "invalid: unknown source `limits`", steps: [send: {table: limits, rows: []}]}
  - {name: "invalid: row 1: unknown column `proc`", steps: [send: {table: readings, rows: [proc: 1]}]}
  - {name: "invalid: row 2", steps: [send: {table: readings, rows: [v: 1, v: high]}]}
  - {name: "invalid: write it in quotes", steps: [send: {table: readings, rows: [pump: 1.10]}]}
  - {name: "invalid: unknown `_op`", steps: [send: {table: readings, rows: [_op: -D]}]}
  - {name: "invalid: unknown metadata", steps: [send: {table: readings, metadata: {topik: a}, rows: []}]}
  - {name: "invalid: not the topic `office/a`", steps: [send: {table: readings, rows: [topic: office/a]}]}
  - {name: "invalid: exactly one of", steps: [send: {table: readings}]}
  - {name: "invalid: expected a duration", steps: [wait: 5]}
  - {name: "invalid: the input has ended", steps: [end, *send]}
  - {name: "invalid: unknown site `north`", steps: [cut: north]}
  - {name: "invalid: must name a site", sites: {a: {tier: gateway}, b: {tier: gateway}}, steps: [*send]}
  - {name: "invalid: add `variables: {next: VALUE}`", job: next.sql, steps: [*nothing]}
  - {name: "invalid: gets no input", variables: {sql: "SELECT * FROM halls"}, steps: [*nothing]}
  - {name: "invalid: unknown lookup table", lookups: {pumps: []}, steps: [*nothing]}
  - name: "invalid: add `lookups: {pumps: ROWS}`"
    variables: {sql: "SELECT hall FROM readings AS r JOIN pumps FOR SYSTEM_TIME AS OF r.proc AS p ON p.pump = r.pump"}
    steps: [*nothing]
  - name: "invalid: add `models: {wear: FILE}`"
    variables:
      sql: >-
        CREATE MODEL wear INPUT (v DOUBLE) OUTPUT (y FLOAT) WITH ('provider' = 'registry');
        SELECT y FROM ML_PREDICT(TABLE readings, MODEL wear, DESCRIPTOR(v))
    steps: [*nothing]
  - name: "invalid: must not leave its tier"
    variables: {sql: "CREATE TABLE private WITH ('residency.columns' = 'v') LIKE readings; SELECT v FROM private"}
    steps: [*nothing]
  - name: "invalid: found 1.234, but the job's column has 2 decimal places"
    variables: {sql: "SELECT CAST(1.234 AS DECIMAL(5, 2)) AS x"}
    steps: [expect: {result: [x: 1.234]}]
  - name: "invalid: has 3 decimal places"
    variables: {sql: "SELECT ts FROM readings"}
    steps: [*send, expect: {result: [ts: "2026-01-01 00:05:00.0004"]}]
  - name: "failed: `result` has other"
    variables: {sql: "SELECT CAST('100000000000000000000' AS DECIMAL(38, 0)) AS x"}
    steps: [expect: {result: [x: "100000000000000000100"], tolerance: 0.001}]
  - name: "invalid: two rows have the primary key"
    variables: {sql: "SELECT hall FROM readings AS r JOIN pumps FOR SYSTEM_TIME AS OF r.proc AS p ON p.pump = r.pump"}
    lookups: {pumps: [{pump: a, hall: A}, {pump: a, hall: B}]}
    steps: [*nothing]
  - name: "invalid: reads 'line.', and not the topic `line10`"
    variables:
      sql: >-
        CREATE TABLE meters (v INT) WITH ('connector' = 'kafka', 'properties.bootstrap.servers' = '127.0.0.1:1',
        'properties.group.id' = 'job', 'topic-pattern' = 'line.', 'format' = 'json');
        SELECT v FROM meters
    steps: [send: {table: meters, messages: [{topic: line1, payload: {}}, {topic: line10, payload: {}}]}]
  - name: "failed: is NOT NULL, and rows that wait at sites have no value for it"
    variables:
      sql: CREATE TABLE kept (v DOUBLE) WITH ('connector' = 'print'); INSERT INTO kept SELECT v FROM readings
      next: >-
        CREATE TABLE kept (v DOUBLE, pump STRING NOT NULL) WITH ('connector' = 'print');
        INSERT INTO kept SELECT v, pump FROM readings
    sites: {north: {tier: gateway}}
    steps: [restart: {job: next.sql}, expect: {kept: []}]
  - name: "failed: B-XY"
    variables:
      sql: >-
        CREATE TABLE private WITH ('residency.columns' = 'pump') LIKE readings;
        SELECT v FROM private WHERE CAST(pump AS INT) > 0
    sites: {north: {tier: gateway}}
    steps: [send: {table: private, rows: [{pump: B-XY, ts: "2026-01-01 00:05:00", v: 1}]}, *nothing]
  - name: "failed: with all links restored"
    sites: {north: {tier: gateway}}
    steps: [cut: north, *send, *nothing]
  - name: "invalid: row 2: unknown column `hal`"
    variables: {sql: "SELECT hall FROM readings AS r JOIN pumps FOR SYSTEM_TIME AS OF r.proc AS p ON p.pump = r.pump"}
    lookups: {pumps: misspelt.ndjson}
    steps: [*nothing]
