job: job.sql
variables: {name: stored, rate: 300, rows: 60000, day: 2026-03-14}
tests:
  - name: a table without a key gets each reading once, across a restart
    variables:
      key: ""
      options: >-
        'connector' = 'postgres', 'url' = 'postgresql://database/plant', 'table-name' = 'stored', 'username' = 'job',
        'password' = '${secret:password}', 'sink.delivery-guarantee' = 'exactly-once'
    steps:
      - send: {table: readings, rows: [{n: 6, ts: "2026-03-14 00:00:00"}]}
      - restart: {}
      - send: {table: readings, rows: [{n: 7, ts: "2026-03-14 00:00:01"}]}
      - expect: {stored: [{device: pump 6, n: 6}, {device: pump 0, n: 7}]}

  - name: a key hides a repeated reading
    variables:
      key: ", PRIMARY KEY (device, ts) NOT ENFORCED"
      options: "'connector' = 'elasticsearch', 'hosts' = 'http://database:9200', 'index' = 'stored'"
    steps:
      - send: {table: readings, rows: [{n: 8, ts: "2026-03-14 00:00:00"}, {n: 8, ts: "2026-03-14 00:00:00"}]}
      - expect: {stored: [{device: pump 1, n: 8}]}
