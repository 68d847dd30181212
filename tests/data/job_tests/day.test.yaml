job: job.sql
variables:
  sql: >-
    SET 'table.exec.source.idle-timeout' = '10 s';
    SELECT window_start, SUM(total) AS total
    FROM TUMBLE((SELECT window_time AS ts, total FROM minutes), DESCRIPTOR(ts), INTERVAL '8' HOUR)
    GROUP BY window_start, window_end
tests:
  - name: ten steps span a day
    steps:
      - send: {table: readings, rows: [{pump: på, ts: "2026-01-01 00:00:05", v: 1}]}
      - wait: 7 h
      - send: {table: readings, rows: [{pump: på, ts: "2026-01-01 07:59:00", v: 2}]}
      - expect: {result: []}
      - wait: 5 h
      - expect: {result: [{total: 3}]}
      - restart: {}
      - send: {table: readings, rows: [{pump: på, ts: "2026-01-01 12:00:00", v: 4}]}
      - wait: 12 h
      - expect: {result: [{window_start: "2026-01-01 08:00:00", total: 4}]}
