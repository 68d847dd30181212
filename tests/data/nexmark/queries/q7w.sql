-- Nexmark q7w: highest bid of each tumbling window of 10 s, written as a window join (not in the public set).
CREATE TABLE nexmark_q7w (
  auction BIGINT,
  price BIGINT,
  bidder BIGINT,
  `dateTime` TIMESTAMP(3),
  extra VARCHAR,
  window_start TIMESTAMP(3)
) WITH (
  'connector' = 'filesystem',
  'path' = 'out/q7w',
  'format' = 'json'
);

INSERT INTO nexmark_q7w
SELECT b.auction, b.price, b.bidder, b.`dateTime`, b.extra, b.window_start
FROM (
  SELECT * FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(`dateTime`), INTERVAL '10' SECOND))
) AS b
JOIN (
  SELECT MAX(price) AS top_price, window_start, window_end
  FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(`dateTime`), INTERVAL '10' SECOND))
  GROUP BY window_start, window_end
) AS m
ON b.window_start = m.window_start AND b.window_end = m.window_end AND b.price = m.top_price;
