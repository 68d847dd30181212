-- Detects vibration episodes: at least three readings over the limit, the third within ten seconds of the first, and then
-- none for a minute. Emits one row per episode, when the machine is quiet again.
CREATE TABLE vibration (machine STRING, ts TIMESTAMP(3), mm_s DOUBLE, WATERMARK FOR ts AS ts - INTERVAL '2' SECOND)
WITH ('connector' = 'filesystem', 'path' = '${readings}', 'format' = 'csv');

SELECT machine, shook_from, shook_to, readings, peak
FROM vibration MATCH_RECOGNIZE (
  PARTITION BY machine
  ORDER BY ts
  MEASURES
    FIRST(high.ts) AS shook_from,
    LAST(high.ts) AS shook_to,
    COUNT(high.ts) AS readings,
    MAX(high.mm_s) AS peak
  AFTER MATCH SKIP PAST LAST ROW
  PATTERN (high{3,} calm* quiet)
  DEFINE
    high AS high.mm_s > 7.1 AND (COUNT(high.ts) > 3 OR high.ts <= FIRST(high.ts) + INTERVAL '10' SECOND),
    calm AS calm.mm_s <= 7.1 AND calm.ts < LAST(high.ts) + INTERVAL '1' MINUTE,
    quiet AS quiet.mm_s <= 7.1
);
