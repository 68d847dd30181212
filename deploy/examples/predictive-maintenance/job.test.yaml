variables: {mqtt: "broker:1883", kafka: "kafka:9092", redis: "redis:6379", model: ../../../client/demo/pumps.onnx}
start: 2026-03-14T07:00:00Z
tests:
  - name: only the failing pump raises an alert, also when the sensors fall silent
    job: job.sql
    steps:
      - send:
          table: from_gateway
          rows:
            - {pump: 2, ts: "2026-03-14 07:00:01", vibration: 2.5, temperature: 71, pressure: 4.8, flow: 118}
            - {pump: 2, ts: "2026-03-14 07:00:02", vibration: 4.5, temperature: 73, pressure: 5.2, flow: 122}
      - send:
          table: from_hub
          messages:
            - payload: {pump: 1, ts: "2026-03-14 07:00:01", vibration: 1.9, temperature: 60, pressure: 4.8, flow: 118}
            - payload: {pump: 1, ts: "2026-03-14 07:00:02", vibration: 2.3, temperature: 62, pressure: 5.2, flow: 122}
            - payload: {pump: 1, ts: "2026-03-14 07:00:03", vibration: 2.1, temperature: 999, pressure: 5, flow: 120}
            - rebooting
      - expect: {alert_signals: [], bad_rows: 1}
      - wait: 15 s
      - expect:
          alert_signals: [{pump: 2, window_end: "2026-03-14 07:00:05", vibration: 3.5, temperature: 72}]
          last_alert: [{pump: 2, window_start: "2026-03-14 07:00:00"}]
      - wait: 5 min
      - expect: {pump_health_5min: [{pump: 1, readings: 2, temp_avg: 61}, {pump: 2, readings: 2, temp_avg: 72}]}
