-- Nexmark q3: local item suggestion: sellers in OR, ID, CA with an auction in category 10 (regular join, append-only result).
CREATE TABLE nexmark_q3 (
  name VARCHAR,
  city VARCHAR,
  state VARCHAR,
  id BIGINT
) WITH (
  'connector' = 'filesystem',
  'path' = 'out/q3',
  'format' = 'json'
);

INSERT INTO nexmark_q3
SELECT p.name, p.city, p.state, a.id
FROM auction AS a
INNER JOIN person AS p ON a.seller = p.id
WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA');
