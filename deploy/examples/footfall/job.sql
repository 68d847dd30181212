-- The three busiest departments of each hour, from their door counters, compared with the same hour of the previous day.
CREATE TABLE visits (door INT, ts TIMESTAMP(3), people INT, WATERMARK FOR ts AS ts - INTERVAL '1' MINUTE)
WITH ('connector' = 'filesystem', 'path' = '${visits}', 'format' = 'csv');

CREATE TABLE doors (door INT, shop STRING, department STRING)
WITH ('connector' = 'filesystem', 'path' = '${doors}', 'format' = 'csv');

CREATE VIEW hours AS
SELECT door, SUM(people) AS people, window_start, window_end, window_time
FROM TABLE(TUMBLE(TABLE visits, DESCRIPTOR(ts), INTERVAL '1' HOUR))
GROUP BY door, window_start, window_end, window_time;

CREATE VIEW busiest AS
SELECT door, people, window_start, window_time, place
FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY people DESC, door) AS place FROM hours)
WHERE place <= 3;

SELECT t.window_start AS `hour`, t.place, d.shop, d.department, t.people, y.people AS day_before
FROM busiest AS t
JOIN hours AS y ON y.door = t.door AND y.window_time = t.window_time - INTERVAL '1' DAY
JOIN doors AS d ON d.door = t.door;
