-- The state of operators whose results change, and of joins with windows and with a file. `changing-results.tar.gz` holds what the
-- release 87444d9 had stored when it was killed half-way, with -p 2: `state-BACKEND` and `out-BACKEND` for memory and rocksdb. The
-- folder `whole` is the output of a run of that release without a kill.
SET 'execution.checkpointing.interval' = '200 ms';
SET 'state.backend' = '${backend}';
CREATE TABLE readings (
  n INT, pump INT, v INT, ts TIMESTAMP(3), at AS PROCTIME(), WATERMARK FOR ts AS ts - INTERVAL '2' SECOND
) WITH ('connector' = 'datagen', 'rows-per-second' = '100', 'seed' = '7',
        'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '200',
        'fields.pump.min' = '1', 'fields.pump.max' = '12', 'fields.v.min' = '0', 'fields.v.max' = '30',
        'fields.ts.event-time.start' = '2026-03-14 07:00:00.000', 'fields.ts.event-time.step' = '500 ms');
CREATE TABLE orders (
  id INT, pump INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '2' SECOND
) WITH ('connector' = 'datagen', 'rows-per-second' = '10', 'seed' = '8',
        'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '20',
        'fields.pump.min' = '1', 'fields.pump.max' = '16',
        'fields.ts.event-time.start' = '2026-03-14 07:00:00.250', 'fields.ts.event-time.step' = '5 s');
CREATE TABLE halls (pump INT, hall INT, PRIMARY KEY (pump) NOT ENFORCED)
WITH ('connector' = 'filesystem', 'path' = 'halls.json', 'format' = 'json');

CREATE TABLE o_join (a INT, b INT) WITH ('connector' = 'filesystem', 'path' = '${out}/join', 'format' = 'changelog-json');
CREATE TABLE o_top (a INT, b INT, place BIGINT) WITH ('connector' = 'filesystem', 'path' = '${out}/top', 'format' = 'changelog-json');
CREATE TABLE o_last (a INT, b INT) WITH ('connector' = 'filesystem', 'path' = '${out}/last', 'format' = 'changelog-json');
CREATE TABLE o_sizes (a BIGINT, b INT, c BIGINT) WITH ('connector' = 'filesystem', 'path' = '${out}/sizes', 'format' = 'changelog-json');
CREATE TABLE o_windows (a INT, b INT) WITH ('connector' = 'filesystem', 'path' = '${out}/windows', 'format' = 'changelog-json');
CREATE TABLE o_halls (a INT, b INT) WITH ('connector' = 'filesystem', 'path' = '${out}/halls', 'format' = 'changelog-json');

INSERT INTO o_join SELECT r.n, o.id FROM readings AS r FULL JOIN orders AS o ON r.pump = o.pump;
INSERT INTO o_top SELECT pump, n, place
FROM (SELECT pump, n, ROW_NUMBER() OVER (PARTITION BY pump ORDER BY v DESC, n) AS place FROM readings) WHERE place <= 3;
INSERT INTO o_last SELECT v, n
FROM (SELECT v, n, ROW_NUMBER() OVER (PARTITION BY v ORDER BY ts DESC) AS place FROM readings) WHERE place = 1;
INSERT INTO o_sizes SELECT size, MIN(v), COUNT(DISTINCT pumps)
FROM (SELECT v, COUNT(*) AS size, COUNT(DISTINCT pump) AS pumps FROM readings GROUP BY v) GROUP BY size;
INSERT INTO o_windows SELECT r.n, o.id
FROM (SELECT * FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '40' SECOND))) AS r
JOIN (SELECT * FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(ts), INTERVAL '40' SECOND))) AS o
ON r.pump = o.pump AND r.window_start = o.window_start AND r.window_end = o.window_end;
INSERT INTO o_halls SELECT r.n, h.hall FROM readings AS r LEFT JOIN halls FOR SYSTEM_TIME AS OF r.at AS h ON r.pump = h.pump;
