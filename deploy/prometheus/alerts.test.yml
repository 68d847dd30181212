# Each test runs an hour without the fault, sometimes with a brief disturbance, and then injects the fault. No alert may fire in
# that hour, and only the expected one afterwards.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series: [{series: 'up{job="edgeflow"}', values: 1x59 0x90}]
    promql_expr_test:
      - &quiet {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 59m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="EdgeFlowDown"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_finding{kind="failed", severity="warning", about="job", name="a"}', values: _x60 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="JobFailed"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_job_restarts_total{name="a"}', values: 0x29 1x29 2+1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="JobRestarts"}', value: 1}]
  # The third restart happens while the alert is already firing for the stalled job.
  - interval: 1m
    input_series:
      - {series: 'edgeflow_job_waiting{name="a", for="failure"}', values: 1x30}
      - {series: 'edgeflow_job_restarts_total{name="a"}', values: 0x9 3x20}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: [{labels: '{alertname="JobRestarts"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_job_waiting{name="a", for="workers"}', values: 0x9 1x1 0x47 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="JobWaitsForSlots"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_job_waiting{name="a", for="disk"}', values: 0x59 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="JobWaitsForDisk"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_job_waiting{name="a", for="server"}', values: 0x9 1x1 0x47 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="JobWaitsForServer"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_job_waiting{name="a", for="checkpoint"}', values: 0x59 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="CheckpointsStale"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_job_checkpoints_failed_total{name="a"}', values: 0x29 1x29 2+1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="CheckpointsFail"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_job_waiting{name="a", for="event_time"}', values: 0x59 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="EventTimeStands"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_job_waiting{name="a", for="model"}', values: 0x9 1x1 0x47 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="JobCannotLoadModel"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_finding{kind="bottleneck", severity="warning", about="job", name="a"}', values: 1x4 stale _x54 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="JobHasBottleneck"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_finding{kind="skew", severity="warning", about="job", name="a"}', values: _x60 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="JobIsSkewed"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_operator_waiting_rows{name="a"}', values: 500x29 900000x4 500x24 200000+1000x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="SourceFallsBehind"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_finding{kind="losses", severity="warning", about="job", name="a"}', values: _x122 1x4 stale}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="RowsAreLost"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_finding{kind="worker_lost", severity="warning", about="worker", name="a"}', values: _x60 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="WorkerLost"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_site_up{site="a"}', values: 1x9 0x19 1x29 0x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="SiteAway"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_finding{kind="site_disk", severity="warning", about="site", name="a"}', values: _x60 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="SiteDiskFills"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_finding{kind="disk", severity="warning", about="coordinator", name="a"}', values: _x60 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="CoordinatorDiskFills"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_finding{kind="certificate", severity="warning", about="worker", name="a"}', values: _x60 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="CertificateEnds"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_coordinator_refused_calls_total', values: 0x29 2x29 3+3x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="CallsRefused"}', value: 1}]
  - interval: 1m
    input_series: [{series: 'edgeflow_finding{kind="versions", severity="warning", about="worker", name="a"}', values: 1x19 stale _x39 1x90}]
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="VersionsDiffer"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'edgeflow_coordinator_has_leader', values: 1x29 0 1x28 0x90}
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="NoLeader"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'edgeflow_coordinator_tolerated_failures', values: 0x19 1x19 0x2 1x16 0x90}
      - {series: 'edgeflow_coordinator_voters', values: 1x19 3x130}
      - {series: 'edgeflow_coordinator_is_leader', values: 1x150}
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="MajorityAtRisk"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'edgeflow_coordinator_metadata_copy_failing', values: 0x29 1x4 0x24 1x90}
    promql_expr_test:
      - *quiet
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 125m
        exp_samples: [{labels: '{alertname="MetadataCopyFails"}', value: 1}]
