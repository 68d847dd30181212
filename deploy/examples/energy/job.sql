-- Energy use of a house, from devices that publish raw Modbus registers or a JSON counter.
SET 'table.local-time-zone' = 'Europe/Berlin';
SET 'execution.checkpointing.interval' = '1 s';

CREATE TABLE messages (
  topic STRING METADATA VIRTUAL, ts TIMESTAMP_LTZ(3), registers ARRAY<INT>, yield_today_kwh DOUBLE,
  WATERMARK FOR ts AS ts - INTERVAL '2' MINUTE
) WITH ('connector' = 'mqtt', 'url' = '${broker}', 'topic' = 'house/+', 'format' = 'json');

-- Each device's counter in kWh.
CREATE VIEW counters AS
SELECT SPLIT_INDEX(topic, '/', 1) AS device, ts, CASE topic
  -- Wh in 32 bits, low word first. The device reports 0 once at startup.
  WHEN 'house/grid' THEN READ_UINT(registers, 0, 32, 'swapped') / 1e3
  -- Wh in 16 bits: it rolls over every 65.536 kWh.
  WHEN 'house/heat-pump' THEN READ_UINT(registers, 0, 16) / 1e3
  -- This counter resets to 0 each morning, and sends nothing at night.
  ELSE yield_today_kwh END AS kwh
FROM messages;

CREATE VIEW steps AS
SELECT device, window_start, window_time,
  COALESCE(COUNTER_INCREASE(kwh, ts, rollover => 65.536) FILTER (WHERE device = 'heat-pump'), COUNTER_INCREASE(kwh, ts)) AS kwh
FROM TUMBLE(TABLE counters, DESCRIPTOR(ts), INTERVAL '15' MINUTE)
GROUP BY device, window_start, window_end, window_time;

CREATE TABLE quarters WITH ('connector' = 'filesystem', 'path' = '${out}/quarters', 'format' = 'csv') AS
SELECT device, window_start, ROUND(kwh, 3) AS kwh FROM steps WHERE kwh IS NOT NULL;

-- The night tariff lasts from 22:00 to 06:00.
CREATE VIEW priced AS
SELECT device, window_time AS ts, kwh, kwh * IF(HOUR(window_start) BETWEEN 6 AND 21, 0.32, 0.21) AS euros FROM steps;

CREATE TABLE days WITH ('connector' = 'filesystem', 'path' = '${out}/days', 'format' = 'json') AS
SELECT CAST(window_start AS DATE) AS `day`,
  ROUND(SUM(kwh) FILTER (WHERE device = 'grid'), 3) AS grid_kwh,
  ROUND(SUM(kwh) FILTER (WHERE device = 'solar'), 3) AS solar_kwh,
  ROUND(SUM(kwh) FILTER (WHERE device = 'heat-pump'), 3) AS heat_pump_kwh,
  ROUND(SUM(euros) FILTER (WHERE device = 'grid'), 2) AS euros
FROM TUMBLE(TABLE priced, DESCRIPTOR(ts), INTERVAL '1' DAY)
GROUP BY window_start, window_end HAVING COUNT(kwh) > 0;

-- Register 1 holds the power in W; 2 and 3 hold the flow and return temperatures in tenths of a degree.
CREATE VIEW heat_pump AS
SELECT ts, READ_UINT(registers, 16, 16) AS watts, (READ_INT(registers, 32, 16) - READ_INT(registers, 48, 16)) / 1e1 AS spread
FROM messages WHERE topic = 'house/heat-pump';

-- Defrosting takes a few minutes; twenty minutes indicate a fault.
CREATE TABLE alarms WITH ('connector' = 'filesystem', 'path' = '${out}/alarms', 'format' = 'json') AS
SELECT * FROM (
  SELECT window_start AS `hour`,
    TIME_IN_STATE(watts > 500 AND spread < 1, ts, max_age => INTERVAL '5' MINUTE) / 60 AS minutes_without_heat
  FROM TUMBLE(TABLE heat_pump, DESCRIPTOR(ts), INTERVAL '1' HOUR) GROUP BY window_start, window_end
) WHERE minutes_without_heat >= 20;
