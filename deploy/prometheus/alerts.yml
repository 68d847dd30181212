# Alerts for EdgeFlow. The scrape job must be called `edgeflow`. Each alert says what it means, what to look at, and what mends it;
# words in capitals are for the reader to fill in. `promtool test rules alerts.test.yml` runs their tests.
groups:
  - name: edgeflow
    rules:
      - alert: EdgeFlowDown
        expr: up{job="edgeflow"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The coordinator at {{ $labels.instance }} does not answer Prometheus"
          description: >-
            Its process has ended, its machine is away, or Prometheus's token or certificate is not valid. Jobs go on, but
            complete no checkpoint and so publish no exactly-once results.
          look: >-
            `systemctl status edgeflow` and its log on that machine; the last error of this target in Prometheus.
          mend: >-
            Start the coordinator again with its data directory. For a refused scrape, give Prometheus the token of `efctl
            token create --role viewer --name prometheus`.

      - alert: JobFailed
        expr: edgeflow_finding{kind="failed"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} has failed for good"
          description: >-
            Its restart strategy allows no more restarts. It reads and writes nothing.
          look: >-
            `efctl why` names the cause. The job's page has it under Failures and logs.
          mend: >-
            Mend the cause, then submit the job again from its last checkpoint; `efctl why` prints that command.

      - alert: JobRestarts
        # Both sides have the same labels, so that the alert goes on when one takes the place of the other.
        expr: increase(edgeflow_job_restarts_total[15m]) > 2 or max without (for) (edgeflow_job_waiting{for="failure"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} fails again and again"
          description: >-
            Each start ends with an error: often a row that cannot be read, or a state store that lacks its files. No results
            come.
          look: >-
            `efctl why` names the cause. The job's page has it under Failures and logs.
          mend: >-
            Mend the row where it lies, or give its table an 'error.table', which keeps such rows: `efctl submit FILE
            --replace JOB`, or Edit on its page. Restore a deleted bucket from its backup.

      - alert: JobWaitsForSlots
        expr: edgeflow_job_waiting{for="workers"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} does not start"
          description: >-
            No worker has enough free slots in the tier that the job needs.
          look: >-
            `efctl why` and `efctl get workers`. The job's page lists each worker with its reason.
          mend: >-
            Start another worker, end a job that is not needed, or use fewer subtasks: `efctl rescale JOB -p 1`.

      - alert: JobWaitsForDisk
        expr: edgeflow_job_waiting{for=~"disk|room"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} waits for room on a disk"
          description: >-
            A disk is full, or a log of waiting rows has reached its size. Nothing is lost, and no results come.
          look: >-
            `efctl why` says which of the two it is; `du` on that machine shows what fills a disk.
          mend: >-
            Make room there: remove what is not EdgeFlow's, or `efctl savepoint dispose ID`. The job goes on by itself.

      - alert: JobWaitsForServer
        expr: edgeflow_job_waiting{for="server"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} waits for a server"
          description: >-
            A broker, a database, a web service or the state store is away or refuses.
          look: >-
            `efctl why` names the server and its error.
          mend: >-
            Start that server, or mend its address or password. The job goes on by itself.

      - alert: CheckpointsStale
        expr: edgeflow_job_waiting{for="checkpoint"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Job {{ $labels.name }} completes no checkpoint"
          description: >-
            Its checkpoints fail or take far longer than usual. Exactly-once sinks publish nothing, and a restart would
            repeat much.
          look: >-
            `efctl why`. The job's page shows under Checkpoints which step of which task takes the time.
          mend: >-
            If the state store fails, bring it back. If a slow operator holds the barrier, mend that bottleneck.

      - alert: CheckpointsFail
        expr: increase(edgeflow_job_checkpoints_failed_total[15m]) > 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Checkpoints of job {{ $labels.name }} fail"
          description: >-
            They take longer than their timeout, or the state store refuses them.
          look: >-
            `efctl why` and `efctl get checkpoints JOB` have the reason.
          mend: >-
            Mend the bottleneck that holds the barrier, or make the store writable again.

      - alert: EventTimeStands
        expr: edgeflow_job_waiting{for="event_time"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.name }} holds results back"
          description: >-
            Rows come, but windows or joins wait for a table that is silent.
          look: >-
            `efctl why` names that table, and its site.
          mend: >-
            Bring the silent source back, or give its table a 'scan.watermark.idle-timeout'.

      - alert: JobHasBottleneck
        expr: edgeflow_finding{kind="bottleneck"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "An operator limits job {{ $labels.name }}"
          description: >-
            One operator works all the time, and those before it wait. That is normal only while the job catches up.
          look: >-
            `efctl why` and the graph on the job's page name the operator.
          mend: >-
            For a sink or a lookup, look at its server. Else give the job more subtasks; `efctl why` prints that command.

      - alert: JobIsSkewed
        expr: edgeflow_finding{kind="skew", severity="warning"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "One subtask limits job {{ $labels.name }}"
          description: >-
            Most rows have the same key, so one subtask does the work of all. More subtasks for the whole job do not help.
          look: >-
            `efctl why` names the subtask and the key's columns. Results on the job's page shows rows of its input to the role
            operator.
          mend: >-
            If a sink is slow, give it a parallelism of its own; `efctl why` prints that command. Else add a column to the key,
            or filter the hot key out if nobody needs its rows: `efctl submit FILE --replace JOB`. Both change the results.

      - alert: SourceFallsBehind
        expr: min_over_time(edgeflow_operator_waiting_rows[15m]) > 100000 or min_over_time(edgeflow_operator_waiting_bytes[15m]) > 10e6
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.operator }} of job {{ $labels.name }} does not keep up"
          description: >-
            Much input waits to be read. Results are late, and the input may expire before it is read.
          look: >-
            `efctl why` names what holds the job up.
          mend: >-
            Mend that bottleneck, or give the job more subtasks: `efctl rescale JOB -p 4`.

      - alert: RowsAreLost
        expr: edgeflow_finding{kind="losses"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.name }} leaves rows out"
          description: >-
            Rows cannot be read, come too late for their windows, or are refused by a table.
          look: >-
            `efctl why` counts them and quotes the first bad row.
          mend: >-
            Mend the sender or the table's format, or allow more disorder. An 'error.table' or a 'late.table' keeps such
            rows.

      - alert: WorkerLost
        expr: edgeflow_finding{kind="worker_lost"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Worker {{ $labels.name }} does not report"
          description: >-
            Its process or its machine is away. Its tasks have moved to other workers if these have room.
          look: >-
            `efctl why`, and the log on that machine.
          mend: >-
            Start it again. If it is gone for good, `efctl cordon WORKER` ends this alert.

      - alert: SiteAway
        expr: edgeflow_site_up == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Site {{ $labels.site }} is away"
          description: >-
            It has no link or no power. If it runs, its rows wait there; windows in the cloud may wait for them.
          look: >-
            `efctl why` and `efctl get sites` say since when, and how long its room lasts.
          mend: >-
            Bring its link back. Only if it will never come back: `efctl delete site SITE`.

      - alert: SiteDiskFills
        expr: edgeflow_finding{kind="site_disk"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of site {{ $labels.name }} fills"
          description: >-
            It has room for less than six hours of rows, or has none left. Then its job waits, or drops the oldest rows.
          look: >-
            `efctl why` and `efctl describe site SITE`.
          mend: >-
            Bring its link back, make room on its disk, or give the table a greater 'offline.max-size'.

      - alert: CoordinatorDiskFills
        expr: edgeflow_finding{kind="disk", about="coordinator"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of the coordinator at {{ $labels.instance }} is nearly full"
          description: >-
            When it is full, no job completes a checkpoint.
          look: >-
            `efctl why`, and `df` on that machine.
          mend: >-
            Make room. Savepoints that nobody needs go by `efctl savepoint dispose ID`; delete nothing else in the data
            directory.

      - alert: CertificateEnds
        expr: edgeflow_finding{kind="certificate"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.about }} {{ $labels.name }} ends or has ended"
          description: >-
            It was not renewed: its machine is off, cannot reach the coordinator, or has a wrong clock.
          look: >-
            `efctl why` and `efctl get members`.
          mend: >-
            Start that machine, bring its link back, and set its clock; it renews by itself. If it is gone for good, `efctl why`
            prints the command that revokes it. Replace the file of a certificate of your own.

      - alert: CallsRefused
        expr: increase(edgeflow_coordinator_refused_calls_total[10m]) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The coordinator at {{ $labels.instance }} refuses calls"
          description: >-
            A person, a script or a machine keeps calling with a token that is wrong, has expired or was revoked.
          look: >-
            `efctl why` names the caller's address and the reason; `efctl token list` has the valid tokens.
          mend: >-
            Give the caller a new token with the role of its old one, such as `efctl token create --role viewer`. Block an
            address that nobody knows.

      - alert: VersionsDiffer
        expr: edgeflow_finding{kind="versions"}
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "An upgrade is half done"
          description: >-
            Workers or sites run another version than the coordinator. New features may not work there.
          look: >-
            `efctl why` and `efctl get workers -o wide`.
          mend: >-
            Install the same version on each of them: `efctl drain WORKER`, restart it, then `efctl uncordon WORKER`.
