CREATE TABLE t (id INT, k STRING, s STRING, js STRING, i1 TINYINT, i2 SMALLINT, v INT, w BIGINT, f FLOAT, d DOUBLE,
  m DECIMAL(10, 2), big DECIMAL(38, 18), b BOOLEAN, dt DATE, tm TIME, ts TIMESTAMP(3), fine TIMESTAMP(6), lz TIMESTAMP_LTZ(3),
  ar ARRAY<INT>, names ARRAY<STRING>, mp MAP<STRING, INT>)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
