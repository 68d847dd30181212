job: live.sql
tests:
  - name: rows and timers are interleaved within one watermark
    variables: {function: fold, call: "PARTITION BY k ORDER BY ts, INTERVAL '10' SECOND, DESCRIPTOR(ts)"}
    steps:
      - send: {table: t, rows: [{k: a, s: 0, v: 0}, {k: a, s: 5, v: 0}, {k: a, s: 15, v: 0}, {k: a, s: 40, v: 0}, {k: a, s: 45, v: 0}]}
      - expect: {result: [{n: 3, rowtime: "1970-01-01 00:00:25Z"}]}
      - end: {}
      - expect: {result: [{n: 2, rowtime: "1970-01-01 00:00:55Z"}]}

  - name: a late row is dropped and counted
    variables: {function: fold, call: "PARTITION BY k ORDER BY ts, INTERVAL '10' SECOND, DESCRIPTOR(ts)"}
    steps:
      - send: {table: t, rows: [{k: a, s: 9, v: 1}, {k: a, s: 7, v: 2}, {k: a, s: 6, v: 3}]}
      - end: {}
      - expect: {result: [{n: 2, hash: 63}], late_rows: 1}

  - name: without ORDER BY a late row is passed
    variables: {function: tally, call: "PARTITION BY k, DESCRIPTOR(ts)"}
    steps:
      - send: {table: t, rows: [{k: a, s: 9, v: 0}, {k: a, s: 1, v: 0}]}
      - expect: {result: [{n: 1, rowtime: "1970-01-01 00:00:09Z"}, {n: 2, rowtime: "1970-01-01 00:00:01Z"}]}

  - name: further columns order rows with equal times
    variables: {function: fold, call: "PARTITION BY k ORDER BY (ts, v DESC), INTERVAL '10' SECOND, DESCRIPTOR(ts)"}
    steps:
      - send: {table: t, rows: [{k: a, s: 5, v: 1}, {k: b, s: 7, v: 0}]}
      - send: {table: t, rows: [{k: a, s: 5, v: 2}]}
      - end: {}
      - expect: {result: [{k: a, hash: 63}, {k: b, hash: 0}]}

  - name: a pause fires timers and makes no row late
    variables: {function: fold, call: "PARTITION BY k ORDER BY ts, INTERVAL '10' SECOND, DESCRIPTOR(ts)"}
    steps:
      - send: {table: t, rows: [{k: a, s: 1, v: 1}, {k: a, s: 0, v: 2}]}
      - wait: 1 min
      - expect: {result: [{hash: 63, rowtime: "1970-01-01 00:00:11Z"}]}
      - send: {table: t, rows: [{k: a, s: 2, v: 5}]}
      - wait: 1 min
      - expect: {result: [{hash: 5, rowtime: "1970-01-01 00:00:12Z"}]}

  - name: processing time timers survive a restart
    variables: {function: fold, call: "PARTITION BY k, INTERVAL '10' SECOND, DESCRIPTOR(arrived)"}
    steps:
      - send: {table: t, rows: [{k: a, s: 0, v: 7}]}
      - wait: 9 s
      - expect: {result: []}
      - restart: {parallelism: 2}
      - wait: 2 s
      - expect: {result: [{k: a, hash: 7}]}

  - name: state expires
    variables: {function: tally, call: "PARTITION BY k"}
    steps:
      - send: {table: t, rows: [{k: a, s: 0, v: 0}]}
      - wait: 50 min
      - send: {table: t, rows: [{k: a, s: 0, v: 0}]}
      - expect: {result: [{n: 1}, {n: 2}]}
      - wait: 2 h
      - send: {table: t, rows: [{k: a, s: 0, v: 0}]}
      - expect: {result: [{n: 1}]}

  - name: a key with a timer does not expire
    variables: {function: fold, call: "PARTITION BY k, INTERVAL '3' HOUR, DESCRIPTOR(ts)"}
    steps:
      - send: {table: t, rows: [{k: a, s: 0, v: 7}]}
      - wait: 2 h
      - expect: {result: []}
      - wait: 2 h
      - expect: {result: [{hash: 7}]}

  - name: a periodic timer ends with the input
    variables: {function: beat, call: "PARTITION BY k ORDER BY ts, INTERVAL '10' SECOND, DESCRIPTOR(ts)"}
    steps:
      - send: {table: t, rows: [{k: a, s: 0, v: 0}, {k: b, s: 21, v: 0}]}
      - end: {}
      - expect: {result: [{k: a}, {k: a}, {k: a}, {k: b}]}

  - name: a new module and argument keep state, timers and waiting rows
    variables: {function: fold, call: "PARTITION BY k ORDER BY ts, INTERVAL '10' SECOND, DESCRIPTOR(ts)"}
    steps:
      - send: {table: t, rows: [{k: a, s: 0, v: 2}, {k: b, s: 1, v: 9}, {k: a, s: 5, v: 1}]}
      - restart: {job: rekeyed.sql, refused: Process(f)}
      - restart: {job: upgraded.sql}
      - end: {}
      - expect:
          result:
            - {k: a, was: 1, hash: 63, rowtime: "1970-01-01 00:00:25Z"}
            - {k: b, was: 1, hash: 9, rowtime: "1970-01-01 00:00:11Z"}
