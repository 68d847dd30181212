job: hot-items.sql
variables: {out: /tmp/hot-items}
tests:
  - name: each window has its auctions with the most bids
    steps:
      - send:
          table: bid
          rows:
            - {auction: 1, dateTime: "2026-03-14 07:00:10"}
            - {auction: 1, dateTime: "2026-03-14 07:00:11"}
            - {auction: 2, dateTime: "2026-03-14 07:00:12"}
            - {auction: 3, dateTime: "2026-03-14 07:00:13"}
      - expect:
          hot_items:
            - {auction: 1, num: 2, window_start: "2026-03-14 07:00:02"}
            - {auction: 1, num: 2, window_start: "2026-03-14 07:00:04"}
            - {auction: 1, num: 2, window_start: "2026-03-14 07:00:06"}
            - {auction: 1, num: 2, window_start: "2026-03-14 07:00:08"}
            - {auction: 1, num: 2, window_start: "2026-03-14 07:00:10"}
            - {auction: 2, num: 1, window_start: "2026-03-14 07:00:12"}
            - {auction: 3, num: 1, window_start: "2026-03-14 07:00:12"}
