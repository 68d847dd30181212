CREATE TABLE t (id INT, k STRING, s STRING, b BOOLEAN, v INT, w BIGINT, d DOUBLE, f FLOAT, m DECIMAL(10, 2), x DECIMAL(38, 8),
  ti TINYINT, si SMALLINT, i INT, l BIGINT, da DATE, ar ARRAY<INT>, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' HOUR)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE late0 (id INT, k STRING, s STRING, b BOOLEAN, v INT, w BIGINT, d DOUBLE, f FLOAT, m DECIMAL(10, 2), x DECIMAL(38, 8),
  ti TINYINT, si SMALLINT, i INT, l BIGINT, da DATE, ar ARRAY<INT>, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '0' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE late1 (id INT, k STRING, s STRING, b BOOLEAN, v INT, w BIGINT, d DOUBLE, f FLOAT, m DECIMAL(10, 2), x DECIMAL(38, 8),
  ti TINYINT, si SMALLINT, i INT, l BIGINT, da DATE, ar ARRAY<INT>, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE late2 (id INT, k STRING, s STRING, b BOOLEAN, v INT, w BIGINT, d DOUBLE, f FLOAT, m DECIMAL(10, 2), x DECIMAL(38, 8),
  ti TINYINT, si SMALLINT, i INT, l BIGINT, da DATE, ar ARRAY<INT>, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE late5 (id INT, k STRING, s STRING, b BOOLEAN, v INT, w BIGINT, d DOUBLE, f FLOAT, m DECIMAL(10, 2), x DECIMAL(38, 8),
  ti TINYINT, si SMALLINT, i INT, l BIGINT, da DATE, ar ARRAY<INT>, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE z (id INT, k STRING, v INT, lz TIMESTAMP_LTZ(3), WATERMARK FOR lz AS lz - INTERVAL '99' HOUR)
WITH ('connector' = 'filesystem', 'path' = '${dir}/summer.ndjson', 'format' = 'json');
