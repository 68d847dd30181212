-- Each shop finds and follows the visitors in its camera's frames. Only counts reach the cloud.
CREATE TABLE frames (image BYTES, site STRING METADATA, ts TIMESTAMP_LTZ(3) METADATA FROM 'time', WATERMARK FOR ts AS ts)
WITH ('connector' = 'camera', 'tier' = 'gateway', 'url.door' = 'door.mp4', 'file.start-time' = '${start}', 'still.interval' = '0 s');

CREATE MODEL visitors INPUT (image BYTES) OUTPUT (objects DETECTIONS) WITH ('provider' = 'registry', 'detect.keep' = 'person');

CREATE VIEW seen AS SELECT * FROM ML_PREDICT(TABLE frames, MODEL visitors, DESCRIPTOR(image));
CREATE VIEW tracks AS SELECT * FROM TRACK(TABLE seen PARTITION BY site, DESCRIPTOR(ts), DESCRIPTOR(objects));
CREATE VIEW passes AS SELECT * FROM CROSSINGS(TABLE tracks PARTITION BY (site, track), DESCRIPTOR(ts), DESCRIPTOR(x, y), '${line}');

CREATE TABLE doors WITH ('connector' = 'filesystem', 'path' = 'doors', 'format' = 'json') AS
SELECT site AS shop, window_start, COUNT(*) FILTER (WHERE direction = 1) AS entered, COUNT(*) FILTER (WHERE direction = -1) AS `left`
FROM TUMBLE(TABLE passes, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY site, window_start, window_end;

-- A track has a row for each frame, and there are five frames a second.
CREATE VIEW cells AS SELECT site, ts, CAST(FLOOR(x * 16) AS INT) AS `column`, CAST(FLOOR(y * 9.99) AS INT) AS `row` FROM tracks;

CREATE TABLE zones WITH ('connector' = 'filesystem', 'path' = 'zones', 'format' = 'json') AS
SELECT site AS shop, `column`, `row`, COUNT(*) / 5e0 AS seconds
FROM TUMBLE(TABLE cells, DESCRIPTOR(ts), INTERVAL '1' MINUTE) GROUP BY site, `column`, `row`, window_start, window_end;
