CREATE TABLE n (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '99' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE late (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
CREATE TABLE now (id INT, k STRING, s STRING, v INT, w BIGINT, d DOUBLE, m DECIMAL(10, 2), b BOOLEAN, ts TIMESTAMP(3), pt AS PROCTIME())
WITH ('connector' = 'filesystem', 'path' = '${dir}/input.ndjson', 'format' = 'json');
