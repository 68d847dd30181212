-- A bad version with a typical mistake: its labels "healthy" and "failed" are swapped.

CREATE TABLE samples (vibration DOUBLE, temperature DOUBLE, failed AS vibration < 3E0) WITH (
  'connector' = 'datagen', 'seed' = '1', 'number-of-rows' = '2000',
  'fields.vibration.min' = '1', 'fields.vibration.max' = '4', 'fields.temperature.min' = '55', 'fields.temperature.max' = '80'
);

CREATE MODEL mistake INPUT (vibration DOUBLE, temperature DOUBLE) OUTPUT (alerted BOOLEAN)
WITH ('provider' = 'learn', 'algorithm' = 'logistic-regression');

SELECT COUNT(*) FROM ML_LEARN(TABLE samples, MODEL mistake, DESCRIPTOR(failed), DESCRIPTOR(vibration, temperature));
