-- The state of figures from readings, of RESAMPLE and of SET_EVENT_TIME. `figures.tar.gz` holds what the first release with them had
-- stored when it was killed half-way, with -p 2: `state-BACKEND` and `out-BACKEND` for memory and rocksdb. The folder `whole` is the
-- output of a run of that release without a kill.
SET 'execution.checkpointing.interval' = '200 ms';
SET 'state.backend' = '${backend}';
CREATE TABLE readings (
  n INT, pump INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND
) WITH ('connector' = 'datagen', 'rows-per-second' = '100', 'seed' = '7',
        'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '200',
        'fields.pump.min' = '1', 'fields.pump.max' = '6', 'fields.v.min' = '0', 'fields.v.max' = '30',
        'fields.ts.event-time.start' = '2026-03-14 07:00:00.000', 'fields.ts.event-time.step' = '500 ms');
CREATE VIEW earlier AS SELECT pump, v, TIMESTAMPADD(SECOND, -MOD(n, 3), ts) AS taken FROM readings;
CREATE VIEW timed AS SELECT * FROM SET_EVENT_TIME(TABLE earlier, DESCRIPTOR(taken), INTERVAL '3' SECOND);

CREATE TABLE o_windows WITH ('connector' = 'filesystem', 'path' = '${out}/windows', 'format' = 'changelog-json') AS
SELECT pump, window_start AS `at`, COUNTER_INCREASE(v, ts) AS increase, ROUND(TIME_INTEGRAL(v, ts, INTERVAL '1' SECOND), 3) AS integral,
  ROUND(TIME_IN_STATE(v > 15, ts), 3) AS high, COUNT_CHANGES(v > 15, ts) AS changes
FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '20' SECOND) GROUP BY pump, window_start, window_end;

CREATE TABLE o_totals WITH ('connector' = 'filesystem', 'path' = '${out}/totals', 'format' = 'changelog-json') AS
SELECT pump, COUNTER_INCREASE(v, ts, rollover => 32) AS increase, ROUND(TIME_WEIGHTED_AVG(v, ts), 6) AS mean FROM readings GROUP BY pump;

CREATE TABLE o_even WITH ('connector' = 'filesystem', 'path' = '${out}/even', 'format' = 'changelog-json') AS
SELECT pump, CAST(ts AS TIMESTAMP(3)) AS `at`, v, age FROM RESAMPLE(TABLE readings PARTITION BY pump, DESCRIPTOR(ts), INTERVAL '10' SECOND);

CREATE TABLE o_timed WITH ('connector' = 'filesystem', 'path' = '${out}/timed', 'format' = 'changelog-json') AS
SELECT window_start AS `at`, SUM(v) AS v FROM TUMBLE(TABLE timed, DESCRIPTOR(taken), INTERVAL '20' SECOND) GROUP BY window_start, window_end;
