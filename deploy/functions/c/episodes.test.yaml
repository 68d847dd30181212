job: episodes.sql
tests:
  - name: a machine that falls silent reports its peak
    start: 2026-03-14T07:00:05Z
    steps:
      - send:
          table: vibration
          rows:
            - {machine: press, ts: "2026-03-14 07:00:00", mm_s: 9.0}
            - {machine: press, ts: "2026-03-14 07:00:05", mm_s: 4.0}
      - wait: 30 s
      - expect: {result: []}
      - restart: {}
      - wait: 2 min
      - expect: {result: [{machine: press, peak: 9.0, rowtime: "2026-03-14 07:01:05"}]}
