-- Nexmark q5: hot items: the auctions with the most bids in each window of 10 s, sliding by 2 s.
-- The public query has only auction and num; the window bounds are added here so that the rows of two windows can be told apart.
CREATE TABLE nexmark_q5 (
  auction BIGINT,
  num BIGINT,
  window_start TIMESTAMP(3),
  window_end TIMESTAMP(3)
) WITH (
  'connector' = 'filesystem',
  'path' = 'out/q5',
  'format' = 'json'
);

INSERT INTO nexmark_q5
SELECT c.auction, c.num, c.window_start, c.window_end
FROM (
  SELECT auction, COUNT(*) AS num, window_start, window_end
  FROM TABLE(HOP(TABLE bid, DESCRIPTOR(`dateTime`), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
  GROUP BY auction, window_start, window_end
) AS c
JOIN (
  SELECT MAX(k.num) AS top_num, k.window_start, k.window_end
  FROM (
    SELECT auction, COUNT(*) AS num, window_start, window_end
    FROM TABLE(HOP(TABLE bid, DESCRIPTOR(`dateTime`), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
    GROUP BY auction, window_start, window_end
  ) AS k
  GROUP BY k.window_start, k.window_end
) AS m
ON c.window_start = m.window_start AND c.window_end = m.window_end AND c.num >= m.top_num;
