job: job.sql
variables: {broker: "mqtt://broker", out: out}
start: 2026-03-15T00:00:00Z
tests:
  - name: the tariff changes at six in the morning, local time
    steps:
      - send:
          table: messages
          metadata: {topic: house/grid}
          messages:
            - payload: {ts: "2026-03-14T04:45:00Z", registers: [1000, 1]}
            - payload: {ts: "2026-03-14T04:59:59.999Z", registers: [3000, 1]}
            - payload: {ts: "2026-03-14T05:00:00Z", registers: [3000, 1]}
            - payload: {ts: "2026-03-14T05:10:00Z", registers: [4000, 1]}
      - expect: {quarters: [{device: grid, window_start: "2026-03-14 05:45:00", kwh: 2}]}
      - restart: {}
      - end: {}
      - expect:
          quarters: [{device: grid, window_start: "2026-03-14 06:00:00", kwh: 1}]
          days: [{day: 2026-03-14, grid_kwh: 3, solar_kwh: null, euros: 0.74}]

  - name: twenty minutes without heat raise an alarm, while the counter rolls over
    ignore: [quarters]
    steps:
      - send:
          table: messages
          metadata: {topic: house/heat-pump}
          rows:
            - {ts: "2026-03-14T07:00:00Z", registers: [65336, 1200, 300, 298]}
            - {ts: "2026-03-14T07:05:00Z", registers: [65436, 1200, 300, 298]}
            - {ts: "2026-03-14T07:10:00Z", registers: [10, 1200, 300, 298]}
            - {ts: "2026-03-14T07:15:00Z", registers: [100, 1200, 300, 298]}
            - {ts: "2026-03-14T07:20:00Z", registers: [200, 1200, 350, 298]}
      - end: {}
      - expect:
          alarms: [{hour: "2026-03-14 08:00:00", minutes_without_heat: 20}]
          days: [{heat_pump_kwh: 0.4}]
