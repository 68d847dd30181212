# `make` builds shaking.wasm and runs these tests.
job: gateway.sql
start: 2026-03-14T07:00:15Z
sites:
  hall: {tier: gateway}
tests:
  - name: an offline gateway raises the alarm when its only machine shakes and falls silent
    steps:
      - cut: hall
      - send:
          table: vibration
          site: hall
          rows:
            - {machine: press, ts: "2026-03-14 07:00:13", mm_s: 7.2}
            - {machine: press, ts: "2026-03-14 07:00:14", mm_s: 9.0}
            - {machine: press, ts: "2026-03-14 07:00:15", mm_s: 8.0}
      - wait: 50 s
      - expect: {alarms: []}
      - restart: {site: hall}
      - wait: 2 min
      - expect: {alarms@hall: [{machine: press, readings: 3, peak: 9.0}], history: []}
      - reconnect: hall
      - expect: {history: [{machine: press, shook_from: "2026-03-14 07:00:13", peak: 9.0}]}

  - name: scattered readings over the limit raise no alarm
    steps:
      - send:
          table: vibration
          site: hall
          rows:
            - {machine: press, ts: "2026-03-14 07:00:00", mm_s: 9.0}
            - {machine: press, ts: "2026-03-14 07:00:06", mm_s: 9.0}
            - {machine: press, ts: "2026-03-14 07:00:12", mm_s: 9.0}
            - {machine: press, ts: "2026-03-14 07:00:13", mm_s: 7.1}
            - {machine: press, ts: "2026-03-14 07:00:14", mm_s: 9.0}
      - wait: 2 min
      - expect: {alarms: [], history: []}
