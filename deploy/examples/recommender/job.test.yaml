job: job.sql
variables: {collector: "127.0.0.1:8080", kafka: "kafka:9092", redis: "redis://redis"}
tests:
  - name: posted clicks are appended to Kafka
    steps:
      - send: {table: posted, messages: [payload: {customer: ann, item: tent}]}
      - expect: {collected: [{customer: ann, item: tent}]}

  - name: a customer is shown what others have clicked next
    steps:
      - send: {table: clicks, rows: [{customer: ann, item: tent}, {customer: ann, item: stove}]}
      - restart: {}
      - send: {table: clicks, rows: [{customer: bob, item: tent}]}
      - expect: {proposals: [{customer: ann, item: stove}, {customer: bob, item: tent, items: [stove]}]}
