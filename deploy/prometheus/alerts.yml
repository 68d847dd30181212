# Alerts for EdgeFlow. The scrape job must be called `edgeflow`. Annotations give each alert's meaning (`description`), what
# to check (`look`) and the fix (`mend`); words in capitals are placeholders. Test with `promtool test rules alerts.test.yml`.
groups:
  - name: edgeflow
    rules:
      - alert: EdgeFlowDown
        expr: up{job="edgeflow"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape the coordinator at {{ $labels.instance }}"
          description: >-
            The process has exited, the machine is unreachable, or Prometheus's token or certificate is invalid. Jobs keep
            running, but complete no checkpoints and so commit no exactly-once results.
          look: >-
            Check `systemctl status edgeflow` and the log on that machine, and this target's last error in Prometheus.
          mend: >-
            Restart the coordinator with its data directory. If the scrape is rejected, give Prometheus a token from `efctl
            token create --role viewer --name prometheus`.

      - alert: JobFailed
        expr: edgeflow_finding{kind="failed"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} has failed permanently"
          description: >-
            Its restart strategy allows no more restarts. It reads and writes nothing.
          look: >-
            `efctl why` shows the cause, as does the job's "Failures and logs" tab in the web UI.
          mend: >-
            Fix the cause, then resubmit the job from its last checkpoint; `efctl why` prints that command.

      - alert: JobRestarts
        # Both sides have the same labels, so that the alert keeps firing when one replaces the other.
        expr: increase(edgeflow_job_restarts_total[15m]) > 2 or max without (for) (edgeflow_job_waiting{for="failure"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} keeps restarting"
          description: >-
            Every attempt fails, often because of an unparsable row or files missing from the state store. The job produces no
            results.
          look: >-
            `efctl why` shows the cause, as does the job's "Failures and logs" tab in the web UI.
          mend: >-
            Fix the row at its source, or give its table an 'error.table' to divert such rows: `efctl submit FILE --replace
            JOB`, or Edit in the web UI. Restore a deleted bucket from its backup.

      - alert: JobWaitsForSlots
        expr: edgeflow_job_waiting{for="workers"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} cannot be scheduled"
          description: >-
            No worker has enough free slots in the tier that the job needs, or one of the job's models has no version.
          look: >-
            Run `efctl why` and `efctl get workers`. The web UI shows why each worker cannot run the job.
          mend: >-
            Start another worker, stop an unneeded job, or lower the parallelism: `efctl rescale JOB -p 1`.

      - alert: JobWaitsForDisk
        expr: edgeflow_job_waiting{for=~"disk|room"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} is waiting for disk space"
          description: >-
            A disk is full, or a log of buffered rows has reached its size limit. The job produces no results and stops
            reading, so input is lost if its broker or device does not retain it.
          look: >-
            `efctl why` shows which case applies; `du` on that machine shows what fills the disk.
          mend: >-
            Free some space: remove files that are not EdgeFlow's, or run `efctl delete savepoint ID`. The job resumes
            automatically.

      - alert: JobWaitsForServer
        expr: edgeflow_job_waiting{for="server"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} is waiting for a server"
          description: >-
            A broker, database, web service or the state store is unreachable or rejects requests.
          look: >-
            `efctl why` names the server and its error.
          mend: >-
            Start that server, or correct its address or password. The job resumes automatically.

      - alert: CheckpointsStale
        expr: edgeflow_job_waiting{for="checkpoint"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} is not completing checkpoints"
          description: >-
            Its checkpoints fail or take far longer than usual. Exactly-once sinks commit nothing, and a restart would
            reprocess a lot of input.
          look: >-
            Run `efctl why`. The job's Checkpoints tab in the web UI shows which phase of which task is slow.
          mend: >-
            If the state store is failing, repair it. If a slow operator delays the barrier, fix that bottleneck.

      - alert: CheckpointsFail
        expr: increase(edgeflow_job_checkpoints_failed_total[15m]) > 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Checkpoints of job {{ $labels.name }} are failing"
          description: >-
            They time out, or the state store rejects them.
          look: >-
            `efctl why` and `efctl get checkpoints JOB` show the reason.
          mend: >-
            Fix the bottleneck that delays the barrier, or make the store writable again.

      - alert: EventTimeStands
        expr: edgeflow_job_waiting{for="event_time"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The watermark of job {{ $labels.name }} is stalled"
          description: >-
            Rows are arriving, but windows or joins are waiting for an idle table.
          look: >-
            `efctl why` names that table and its site.
          mend: >-
            Restore the idle source, or set 'scan.watermark.idle-timeout' on its table.

      - alert: JobCannotLoadModel
        expr: edgeflow_job_waiting{for="model"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.name }} cannot load a model's champion"
          description: >-
            The job keeps scoring with its current version of the model.
          look: >-
            `efctl why` and `efctl describe model MODEL` show the version and the error.
          mend: >-
            Promote a version that fits the job's columns, or restore the previous one: `efctl model rollback MODEL`.

      - alert: JobHasBottleneck
        expr: edgeflow_finding{kind="bottleneck"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "An operator is the bottleneck of job {{ $labels.name }}"
          description: >-
            One operator is always busy and backpressures its upstream operators. This is normal only while the job catches
            up.
          look: >-
            `efctl why` and the job graph in the web UI name the operator.
          mend: >-
            For a sink or lookup, check its server. Otherwise increase the parallelism; `efctl why` prints that command.

      - alert: JobIsSkewed
        expr: edgeflow_finding{kind="skew", severity="warning"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "One subtask is the bottleneck of job {{ $labels.name }}"
          description: >-
            Most rows have the same key, so one subtask does nearly all the work. Increasing the job's parallelism does not
            help.
          look: >-
            `efctl why` names the subtask and the key columns. With the operator role, the job's Results tab in the web UI
            shows sample input rows.
          mend: >-
            If a sink is slow, give it its own parallelism; `efctl why` prints that command. Otherwise add a column to the
            key, or filter out the hot key if its rows are not needed: `efctl submit FILE --replace JOB`. Both change the
            results.

      - alert: SourceFallsBehind
        expr: min_over_time(edgeflow_operator_waiting_rows[15m]) > 100000 or min_over_time(edgeflow_operator_waiting_bytes[15m]) > 10e6
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.operator }} of job {{ $labels.name }} is falling behind"
          description: >-
            The source has a large backlog. Results are delayed, and input may expire before it is read.
          look: >-
            `efctl why` names the bottleneck.
          mend: >-
            Fix that bottleneck, or increase the parallelism: `efctl rescale JOB -p 4`.

      - alert: RowsAreLost
        expr: edgeflow_finding{kind="losses"}
        # The finding lasts five minutes after the last lost row, so a longer delay would hide a single loss.
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.name }} is dropping rows"
          description: >-
            Rows cannot be parsed, arrive too late for their windows, or are rejected by a sink.
          look: >-
            `efctl why` counts them and quotes the first bad row.
          mend: >-
            Fix the producer or the table's format, or increase the watermark delay. An 'error.table' or 'late.table' keeps
            such rows.

      - alert: WorkerLost
        expr: edgeflow_finding{kind="worker_lost"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.name }} has stopped sending heartbeats"
          description: >-
            Its process or machine is down or unreachable. Its tasks have moved to other workers, if those have free slots.
          look: >-
            Check `efctl why` and the log on that machine.
          mend: >-
            Restart the worker. If it is permanently gone, `efctl cordon WORKER` resolves this alert.

      - alert: SiteAway
        expr: edgeflow_site_up == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Site {{ $labels.site }} is offline"
          description: >-
            It has lost its connection or its power. If it is running, it buffers its rows; windows in the cloud may be
            waiting for them.
          look: >-
            `efctl why` and `efctl get sites` show since when, and how long its buffer space will last.
          mend: >-
            Restore its connection. Only if it will never return, run `efctl delete site SITE`.

      - alert: SiteDiskFills
        expr: edgeflow_finding{kind="site_disk"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of site {{ $labels.name }} is filling up"
          description: >-
            It has space for less than six hours of rows, or none. When it is full, its job blocks or drops the oldest rows.
          look: >-
            Run `efctl why` and `efctl describe site SITE`.
          mend: >-
            Restore its connection, free disk space there, or increase the table's 'offline.max-size'.

      - alert: CoordinatorDiskFills
        expr: edgeflow_finding{kind="disk", about="coordinator"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of the coordinator at {{ $labels.instance }} is nearly full"
          description: >-
            When it is full, no job can complete a checkpoint.
          look: >-
            Run `efctl why`, and `df` on that machine.
          mend: >-
            Free some space. Remove unneeded savepoints with `efctl delete savepoint ID`; delete nothing else in the data
            directory.

      - alert: CertificateEnds
        expr: edgeflow_finding{kind="certificate"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.about }} {{ $labels.name }} expires soon or has expired"
          description: >-
            It was not renewed: its machine is off, cannot reach the coordinator, or has a wrong clock.
          look: >-
            Run `efctl why` and `efctl get members`.
          mend: >-
            Start that machine, restore its connection and set its clock; it then renews automatically. If it is permanently
            gone, `efctl why` prints the command to revoke it. If you supplied the certificate, replace its file.

      - alert: CallsRefused
        expr: increase(edgeflow_coordinator_refused_calls_total[10m]) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The coordinator at {{ $labels.instance }} is rejecting requests"
          description: >-
            A user, script or machine keeps sending a token that is invalid, expired or revoked.
          look: >-
            `efctl why` shows the client's address and the reason; `efctl get tokens` shows the valid tokens.
          mend: >-
            Give the client a new token with its previous role, such as `efctl token create --role viewer`. Block unknown
            addresses.

      - alert: VersionsDiffer
        expr: edgeflow_finding{kind="versions"}
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "An upgrade is incomplete"
          description: >-
            Workers or sites run a different version than the coordinator. New features may not work there.
          look: >-
            Run `efctl why` and `efctl get workers -o wide`.
          mend: >-
            Install the same version on each of them: `efctl drain WORKER`, restart it, then `efctl uncordon WORKER`.

      - alert: NoLeader
        expr: edgeflow_coordinator_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The coordinator at {{ $labels.instance }} has no leader"
          description: >-
            It cannot reach a majority of the coordinators. If no coordinator can, jobs keep running, but complete no
            checkpoints and so commit no exactly-once results.
          look: >-
            Run `efctl get coordinators` against each coordinator; it needs no leader.
          mend: >-
            Restart the other coordinators, or fix the network. If the majority is lost for good, run `ef-coordinator recover`
            on a surviving data directory.

      - alert: MajorityAtRisk
        expr: edgeflow_coordinator_tolerated_failures == 0 and edgeflow_coordinator_voters > 1 and edgeflow_coordinator_is_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "One more failed coordinator loses the majority"
          description: >-
            A coordinator is down, or the cluster has only two. Jobs are not affected yet.
          look: >-
            `efctl why` and `efctl get coordinators` name the coordinator, as does the Workers view in the web UI.
          mend: >-
            Restart the coordinator. If its disk is lost, join a new one with the same --id and a token from `efctl token
            create --role coordinator`.

      - alert: MetadataCopyFails
        expr: edgeflow_coordinator_metadata_copy_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster's metadata cannot be copied to the state store"
          description: >-
            Jobs are not affected, but a restore after the loss of all coordinators would miss recent changes.
          look: >-
            `efctl why` shows the store's error.
          mend: >-
            Let the coordinators write below `cluster/` in the state store, with credentials from their environment.
