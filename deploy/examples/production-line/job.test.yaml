job: job.sql
start: 2026-03-14T07:00:00Z
sites:
  line-1: {tier: gateway, labels: {plc: "press-1:4840", meter: "meter-1:502"}}
tests:
  - name: an offline gateway raises an alarm above 90 degrees
    steps:
      - cut: line-1
      - send:
          table: plc
          site: line-1
          rows:
            - {path: Press/Temperature, value: 90}
            - {path: Press/Temperature, value: 90.5}
            - {path: Press/Parts, value: 500}
      - expect: {alarms@line-1: [{line: line-1, celsius: 90.5}]}

  - name: a failed read and a restart change no total
    steps:
      - send: {table: plc, site: line-1, rows: [{path: Press/Parts, value: 500}]}
      - send: {table: meter, site: line-1, rows: [{wh: 9000}]}
      - wait: 2 s
      - send: {table: meter, site: line-1, rows: [{wh: null}]}
      - restart: {}
      - wait: 2 s
      - send: {table: plc, site: line-1, rows: [{path: Press/Parts, value: 504}]}
      - send: {table: meter, site: line-1, rows: [{wh: 9100}]}
      - expect: {energy: []}
      - wait: 3 s
      - send: {table: plc, site: line-1, rows: [{path: Press/Temperature, value: 60}]}
      - send: {table: meter, site: line-1, rows: [{wh: 9100}]}
      - expect: {energy: [{line: line-1, parts: 4, wh: 100, wh_per_part: 25}]}
