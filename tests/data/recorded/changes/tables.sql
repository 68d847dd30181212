CREATE TABLE t (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3),
  ar ARRAY<INT>, mp MAP<STRING, INT>, WATERMARK FOR ts AS ts - INTERVAL '99' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE c (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3))
WITH ('connector' = 'filesystem', 'path' = '${dir}/changes.ndjson', 'format' = 'debezium-json');
CREATE TABLE p (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3), PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'filesystem', 'path' = '${dir}/changes.ndjson', 'format' = 'debezium-json');
CREATE TABLE twice (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3), PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'filesystem', 'path' = '${dir}/twice.ndjson', 'format' = 'debezium-json');
CREATE TABLE u (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3), PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'filesystem', 'path' = '${dir}/others.ndjson', 'format' = 'debezium-json');
CREATE VIEW log AS SELECT * FROM TO_CHANGELOG(input => TABLE c);
