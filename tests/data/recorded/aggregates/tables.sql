CREATE TABLE t (id INT, k STRING, s STRING, b BOOLEAN, v INT, w BIGINT, d DOUBLE, f FLOAT, m DECIMAL(10, 2), x DECIMAL(38, 8),
  ti TINYINT, si SMALLINT, i INT, l BIGINT, da DATE, ar ARRAY<INT>, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' HOUR)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
