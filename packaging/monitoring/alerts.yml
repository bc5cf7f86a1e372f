# Prometheus alerting rules for `grapevine serve`, `peer` and `bridge`. Add this file to `rule_files`.
# The rules work with any job name. After a change, run `promtool test rules alerts.test.yml`.
#
# An `unless` clause holds back an alert while another alert reports the cause on the same target.
groups:
  - name: grapevine
    rules:
      # A target that is down has no metrics, so its recent build information identifies it as Grapevine.
      # After that hour, the alert's own series keeps it firing until the target is back or removed.
      - alert: GrapevineDown
        expr: |
          up == 0 and on (job, instance) (
            last_over_time(grapevine_build_info{command!="peer"}[1h])
            or last_over_time(ALERTS{alertname="GrapevineDown"}[1d])
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Grapevine server or bridge {{ $labels.instance }} is down
          description: >-
            Prometheus cannot scrape the process. If it has exited, fix the cause in the last line of its log
            and start it. Otherwise, check the scrape error on the Prometheus targets page.

      - alert: GrapevinePeerDown
        expr: |
          up == 0 and on (job, instance) (
            last_over_time(grapevine_build_info{command="peer"}[1h])
            or last_over_time(ALERTS{alertname="GrapevinePeerDown"}[1d])
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Grapevine peer {{ $labels.instance }} is down
          description: >-
            Prometheus cannot scrape the peer. Check its log and start it. If the machine is retired, remove
            the target and run `grapevine machines forget NAME`, so that rollouts do not wait for it.

      - alert: GrapevineNotReady
        expr: |
          grapevine_ready == 0
          unless on (job, instance) (
            grapevine_condition_active{severity="critical"} == 1
            or grapevine_condition_active{condition="peer_alone"} == 1
            or (
              grapevine_component_up{component=~"broker|bridge"} == 0
              and on (job, instance) grapevine_build_info{command="bridge"}
            )
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Grapevine on {{ $labels.instance }} is not ready
          description: >-
            A server that is not ready rejects uploads: check its disk. A peer has not finished its initial
            sync: check its connections to other peers. Read /ready and the log for the reason.

      - alert: GrapevineCriticalCondition
        expr: grapevine_condition_active{severity="critical"} == 1
        for: 1m
        labels: {severity: critical}
        annotations: &condition
          summary: Grapevine on {{ $labels.instance }} reports {{ $labels.condition }}
          description: Follow the remedy at /docs/troubleshooting#{{ $labels.condition }} on {{ $labels.instance }}.

      - alert: GrapevineWarningCondition
        expr: grapevine_condition_active{severity="warning"} == 1
        for: 10m
        labels: {severity: warning}
        annotations: *condition

      # A bridge cannot work without its broker, so only the broker is reported when both are down.
      - alert: GrapevineComponentDown
        expr: |
          (
            grapevine_component_up{component="broker"} == 0
            or on (job, instance) grapevine_component_up{component="bridge"} == 0
          )
          unless on (job, instance)
            grapevine_condition_active{condition=~"broker_alarm|queue_unread"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Grapevine on {{ $labels.instance }} reports that its {{ $labels.component }} is down
          description: >-
            Updates are queued and do not reach the peers. Read /ready and the log for the reason. For the
            broker, check RabbitMQ, its alarms and `--amqp-url`. For the bridge, check that it is running and
            can reach an entry peer. Delivery resumes automatically.

      - alert: GrapevineUploadsFailing
        expr: |
          sum without (code) (rate(grapevine_http_requests_total{operation="upload", code=~"5.."}[10m]))
            / sum without (code) (rate(grapevine_http_requests_total{operation="upload"}[10m])) > 0.05
          unless on (job, instance) min_over_time(grapevine_ready[10m]) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanizePercentage }} of uploads to {{ $labels.instance }} fail with a 5xx status'
          description: >-
            Find the errors in the server's log. For status 507, free disk space. For 500 or 503, check the
            disk and the kernel log. Then repeat the failed uploads.

      - alert: GrapevineOutboxStuck
        expr: |
          grapevine_outbox_oldest_age_seconds > 300
          unless on (job, instance) (
            grapevine_ready == 0
            or grapevine_component_up{component=~"broker|bridge"} == 0
            or grapevine_condition_active{condition=~"broker_alarm|changes_deferred"} == 1
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: An update has waited {{ $value | humanizeDuration }} in the outbox of {{ $labels.instance }}
          description: >-
            The broker is not confirming updates, so peers do not receive them. Read /ready and the server's
            log. With RabbitMQ, check that the queue has a quorum and has not reached a length limit.

      - alert: GrapevineRolloutStuck
        expr: |
          grapevine_rollout_oldest_incomplete_age_seconds > 1800
          unless on (job, instance) (
            grapevine_outbox_oldest_age_seconds > 300
            or grapevine_component_up{component=~"broker|bridge"} == 0
            or grapevine_condition_active{condition=~"rollout_failed|machines_offline"} == 1
            or grapevine_condition_active{condition=~"queue_unread|changes_vanished"} == 1
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A rollout from {{ $labels.instance }} is incomplete after {{ $value | humanizeDuration }}
          description: >-
            Run `grapevine status` to find the file, then `grapevine status FILE` to find the machines.
            Rollouts also wait for stopped machines: start them, or run `grapevine machines forget NAME`.

      - alert: GrapevineStagedRolloutAborted
        expr: grapevine_staged_rollouts{state="aborted"} > 0
        labels: {severity: warning}
        annotations:
          summary: A staged rollout on {{ $labels.instance }} was aborted
          description: >-
            Search the server's log for `[Rollout]` to find the name, then run `grapevine status NAME` for the
            reason. The next push or rollback clears the alert. See /docs/troubleshooting#aborted-or-stuck-rollouts.

      # The metric excludes the soak and intended pauses, but not the time to download the candidate.
      - alert: GrapevineStagedRolloutStuck
        expr: grapevine_staged_rollout_stalled_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A staged rollout on {{ $labels.instance }} has not advanced for {{ $value | humanizeDuration }}
          description: >-
            Run `grapevine status NAME` to see what it waits for. After a server outage, continue it with
            `grapevine rollout resume NAME`. See /docs/troubleshooting#aborted-or-stuck-rollouts.

      # The sum keeps the alert pending while a service moves between these states.
      - alert: GrapevineServiceDegraded
        expr: |
          sum without (state) (grapevine_services{state=~"failed|unhealthy|blocked|unstarted|offline|stopped"}) > 0
          unless on (job, instance) (
            grapevine_condition_active{condition=~"rollout_failed|machines_offline|machines_unhealthy"} == 1
            or grapevine_staged_rollout_stalled_seconds > 900
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A service of {{ $labels.instance }} is not live on all its machines
          description: >-
            Find the service in the dashboard, then run `grapevine status --service NAME` for each machine's
            state and reason to wait.

      # ACME clients usually renew 30 days before expiry, so HTTPS has a lower threshold.
      - alert: GrapevineCertificateExpiring
        expr: |
          grapevine_certificate_expiry_timestamp_seconds{certificate="https"} - time() < 14 * 86400
          or grapevine_certificate_expiry_timestamp_seconds{certificate="member"} - time() < 30 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            The {{ $labels.certificate }} certificate of {{ $labels.instance }}
            {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}
          description: >-
            {{ if eq $labels.certificate "member" -}}
            Daily renewal is failing. Run `grapevine cluster renew HOST:PORT` on this machine, with the address
            of a peer on the machine that has the CA key.
            {{- else -}}
            Replace the `--tls-cert` and `--tls-key` files; the server reloads them. With `--tls-self-signed`,
            the server's log says why renewal fails. If its data directory has no tls-ca.crt yet, restart the
            server and give clients that file.
            {{- end }}

      # The data and export directories often share a disk, so the fuller one stands for both.
      - alert: GrapevineDiskLow
        expr: |
          min without (directory) (grapevine_disk_free_bytes / grapevine_disk_size_bytes) < 0.1
          unless on (job, instance) grapevine_condition_active{condition="disk_full"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A Grapevine disk on {{ $labels.instance }} has {{ $value | humanizePercentage }} free
          description: >-
            Free space on the disk of the data or export directory, or enlarge it. On a server, you can also
            delete files through the API. On a full disk, servers reject uploads and peers pause downloads.

      # Other exporters use the same metric names.
      - alert: GrapevineFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.9 and on (job, instance) grapevine_build_info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Grapevine on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors
          description: >-
            At the limit, the process cannot accept connections or open files. Raise the limit (`ulimit -n`,
            or `LimitNOFILE=` in systemd), then restart the process.
