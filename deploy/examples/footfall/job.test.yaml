job: job.sql
variables: {visits: visits.csv, doors: doors.csv}
tests:
  - name: the three busiest departments are compared with the day before
    start: 2026-03-15T00:00:00Z
    steps:
      - send:
          table: doors
          messages: ["1,Oslo,shoes", "2,Oslo,toys", "3,Bergen,tools", "4,Bergen,food"]
      - send:
          table: visits
          messages:
            - 1,2026-03-13 10:05:00,11
            - 2,2026-03-13 10:05:00,12
            - 3,2026-03-13 10:05:00,13
            - 4,2026-03-13 10:05:00,14
            - 1,2026-03-14 10:05:00,20
            - 2,2026-03-14 10:05:00,30
            - 3,2026-03-14 10:05:00,5
            - 4,2026-03-14 10:05:00,25
            - 1,2026-03-14 10:55:00,20
      - expect:
          result:
            - {hour: "2026-03-14 10:00:00", place: 1, department: shoes, people: 40, day_before: 11}
            - {hour: "2026-03-14 10:00:00", place: 2, department: toys, people: 30, day_before: 12}
            - {hour: "2026-03-14 10:00:00", place: 3, department: food, people: 25, day_before: 14}
