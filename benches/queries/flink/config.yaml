# Like `efctl run -p 1` without a state directory: one subtask, state in memory, no checkpoints.
parallelism.default: 1
pipeline.object-reuse: true
execution.runtime-mode: STREAMING
state.backend.type: hashmap
table.local-time-zone: UTC
# With one subtask there is no shuffle that a local aggregation could relieve.
table.optimizer.agg-phase-strategy: ONE_PHASE
restart-strategy.type: disable
