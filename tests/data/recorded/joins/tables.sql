CREATE TABLE t (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3),
  ar ARRAY<INT>, mp MAP<STRING, INT>, WATERMARK FOR ts AS ts - INTERVAL '99' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE u (id INT, k STRING, s VARCHAR(3), v BIGINT, w SMALLINT, d FLOAT, m DECIMAL(6, 1), b BOOLEAN, ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '99' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/u.ndjson', 'format' = 'json');
CREATE TABLE c (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'filesystem', 'path' = '${dir}/c.ndjson', 'format' = 'debezium-json');
CREATE TABLE h (k STRING, x INT, y STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '99' SECOND,
  PRIMARY KEY (k) NOT ENFORCED)
WITH ('connector' = 'filesystem', 'path' = '${dir}/h.ndjson', 'format' = 'debezium-json');
CREATE TABLE l (k STRING, x INT, y STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '99' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/l.ndjson', 'format' = 'json');
