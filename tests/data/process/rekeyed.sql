CREATE FUNCTION f AS 'probes.wasm#fold';
CREATE TABLE t (k STRING, s BIGINT, v INT, ts AS TO_TIMESTAMP_LTZ(s, 0), arrived AS PROCTIME(),
  WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
WITH ('connector' = 'mqtt', 'url' = 'mqtt://localhost', 'topic' = 't', 'format' = 'json',
  'scan.watermark.idle-timeout' = '5 s');
SELECT * FROM f(TABLE t PARTITION BY v ORDER BY ts, INTERVAL '10' SECOND, DESCRIPTOR(ts));
