-- Rows with equal times, out of order, and some that are late; and views of them.
SET 'execution.runtime-mode' = 'streaming';
CREATE TABLE t (id INT, k STRING, v INT, ts TIMESTAMP(3), pt AS PROCTIME(), WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE VIEW f AS SELECT id, k, v, ts FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) AS n FROM t) WHERE n = 1;
CREATE VIEW w AS SELECT k, v, ts, v * 3 - id AS x FROM t;
CREATE VIEW u AS SELECT k, v, id FROM t WHERE id < 9;
CREATE VIEW e AS SELECT k, v, id FROM t WHERE id > 900;
