start: 2026-03-14T07:00:00Z
tests:
  - name: an offline gateway raises alerts, and the totals wait for it
    job: fleet.sql
    sites: {north: {tier: gateway}, south: {tier: gateway}}
    steps:
      - cut: north
      - send:
          table: readings
          site: north
          rows:
            - {pump: n1, ts: "2026-03-14 07:00:01", temperature: 90}
            - {pump: n1, ts: "2026-03-14 07:00:09", temperature: 90.5}
            - {pump: n1, ts: "2026-03-14 07:00:12", temperature: 60}
      - send:
          table: readings
          site: south
          rows:
            - {pump: s1, ts: "2026-03-14 07:00:05", temperature: 70}
            - {pump: s1, ts: "2026-03-14 07:00:12", temperature: 71}
      - wait: 1 h
      - expect: {alerts@north: [{pump: n1, temperature: 90.5}], totals: []}
      - restart: {site: north}
      - reconnect: north
      - expect:
          totals:
            - {pump: n1, window_start: "2026-03-14 07:00:00", readings: 2, hottest: 90.5}
            - {pump: s1, window_start: "2026-03-14 07:00:00", readings: 1, hottest: 70}

  - name: a device reports high vibration through its gateway
    job: motors.sql
    variables: {seed: 1}
    sites: {north: {tier: gateway}, north/motor-1: {tier: device}}
    steps:
      - cut: north
      - send: {table: vibration, rows: [{seq: 1, mm_per_s: 7}, {seq: 2, mm_per_s: 7.5}]}
      - expect: {shaking: []}
      - reconnect: north
      - expect: {shaking: [{motor: north/motor-1, seq: 2}]}
