CREATE TABLE t (
  id INT, v INT, w BIGINT, ti TINYINT, si SMALLINT, f FLOAT, d DOUBLE, m DECIMAL(10, 2), n DECIMAL(38, 18), b BOOLEAN, s STRING, k STRING,
  ts TIMESTAMP(3), t6 TIMESTAMP(6), da DATE, cl TIME, lz TIMESTAMP_LTZ(3), ar ARRAY<INT>, sa ARRAY<STRING>, mp MAP<STRING, INT>
) WITH ('connector' = 'filesystem', 'path' = '${input}', 'format' = 'json');
