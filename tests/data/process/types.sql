CREATE FUNCTION echo AS 'cases.wasm';
CREATE FUNCTION reversed AS 'cases.wasm';
CREATE FUNCTION pairs AS 'cases.wasm';
CREATE FUNCTION sums AS 'cases.wasm';

CREATE VIEW mixed AS
SELECT b, CAST(n AS SMALLINT) AS n, s, d, CASE WHEN b THEN ARRAY[1, 2, 3] WHEN NOT b THEN ARRAY_REMOVE(ARRAY[0], 0) END AS a
FROM (VALUES (TRUE, -2, 'ä', DATE '2026-03-14'), (NULL, NULL, NULL, NULL), (FALSE, 0, '', DATE '1969-12-31')) AS t (b, n, s, d);

CREATE TABLE results (kind STRING, printed STRING) WITH ('connector' = 'print', 'sink.parallelism' = '1');

INSERT INTO results SELECT 'process', CAST(ROW(b, n, s, d, a) AS STRING) FROM echo(TABLE mixed, 'x' || 'y', ARRAY[0.5]);
INSERT INTO results SELECT 'scalar', CAST(reversed(CAST(a AS ARRAY<SMALLINT>)) AS STRING) FROM mixed;
INSERT INTO results SELECT 'table', CAST(pair AS STRING) FROM mixed, LATERAL TABLE(pairs(a)) AS p (pair);
INSERT INTO results SELECT 'aggregate', CAST(sums(ARRAY[1, 2]) AS STRING) || ' of ' || CAST(COUNT(*) AS STRING)
FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' DAY) GROUP BY window_start, window_end;
