job: job.sql
variables: {street: "mqtt://street", office: "mqtt://office", rate: 0.1, explore: 0}
sites: {centre: {tier: gateway}}
tests:
  - name: an offline site keeps its copy of the limits
    steps:
      - send: {table: limits, rows: [{site: centre, longest_green: 40}, {site: harbour, longest_green: 90}]}
      - cut: centre
      - send: {table: limits, rows: [{site: centre, longest_green: 25}]}
      - restart: {site: centre}
      - send: {table: detectors, rows: [{crossing: a, ts: "2026-03-14 07:00:00", on_green: 1, on_red: 5}]}
      - expect: {commands: []}
      - send: {table: camera, rows: [{crossing: a, ts: "2026-03-14 07:00:00", halting: 5}]}
      - expect: {commands: [{crossing: a, by_rule: true, longest_green: 40}]}

      # Both queues count as eight cars.
      - reconnect: centre
      - send: {table: detectors, rows: [{crossing: a, ts: "2026-03-14 07:00:05", on_green: 9, on_red: 12}]}
      - send: {table: camera, rows: [{crossing: a, ts: "2026-03-14 07:00:05", halting: 12}]}
      - expect: {commands: [{crossing: a, by_rule: false, longest_green: 25}]}
