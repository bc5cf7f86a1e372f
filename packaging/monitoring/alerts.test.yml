# Run with `promtool test rules alerts.test.yml`.
#
# Each instance is one case. The queries list all firing alerts, so any instance that is not listed must not fire.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: process down
    interval: 1m
    input_series:
      - {series: 'up{instance="server"}', values: 1 0x90}
      - {series: 'grapevine_build_info{instance="server", command="serve"}', values: 1 stale}
      - {series: 'up{instance="bridge"}', values: 1 0x90}
      - {series: 'grapevine_build_info{instance="bridge", command="bridge"}', values: 1 stale}
      - {series: 'up{instance="peer"}', values: 1 0x90}
      - {series: 'grapevine_build_info{instance="peer", command="peer"}', values: 1 stale}
      - {series: 'up{instance="restarted"}', values: 1 0 1x90}
      - {series: 'grapevine_build_info{instance="restarted", command="serve"}', values: 1 stale 1x90}
      - {series: 'up{instance="repaired"}', values: 1 0x30 1x60}
      - {series: 'grapevine_build_info{instance="repaired", command="peer"}', values: 1 stale}
      - {series: 'up{instance="other-exporter"}', values: 1 0x90}
    promql_expr_test:
      - expr: &firing count by (alertname, instance, severity) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="GrapevineDown", instance="server", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevineDown", instance="bridge", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevinePeerDown", instance="peer", severity="warning"}', value: 1}
          - {labels: '{alertname="GrapevinePeerDown", instance="repaired", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="GrapevineDown", instance="server", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevineDown", instance="bridge", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevinePeerDown", instance="peer", severity="warning"}', value: 1}

  - name: readiness and conditions
    interval: 1m
    input_series:
      - {series: 'grapevine_ready{instance="unready"}', values: 0x30}
      - {series: 'grapevine_condition_active{instance="unready", condition="disk_full", severity="critical"}', values: 0x30}
      - {series: 'grapevine_ready{instance="starting"}', values: 0x3 1x30}
      - {series: 'grapevine_ready{instance="full"}', values: 0x30}
      - {series: 'grapevine_condition_active{instance="full", condition="disk_full", severity="critical"}', values: 1x30}
      - {series: 'grapevine_ready{instance="alone"}', values: 0x30}
      - {series: 'grapevine_condition_active{instance="alone", condition="peer_alone", severity="warning"}', values: 1x30}
      - {series: 'grapevine_condition_active{instance="brief", condition="clock_wrong", severity="warning"}', values: 1x5 0x30}
      - {series: 'grapevine_condition_active{instance="info", condition="former_queue", severity="info"}', values: 1x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="GrapevineNotReady", instance="unready", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevineCriticalCondition", instance="full", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevineWarningCondition", instance="alone", severity="warning"}', value: 1}
    alert_rule_test:
      - eval_time: 15m
        alertname: GrapevineCriticalCondition
        exp_alerts:
          - exp_labels: {instance: full, condition: disk_full, severity: critical}
            exp_annotations:
              summary: Grapevine on full reports disk_full
              description: Follow the remedy at /docs/troubleshooting#disk_full on full.

  - name: broker and bridge
    interval: 1m
    input_series:
      - {series: 'grapevine_component_up{instance="healthy", component="broker"}', values: 1x30}
      - {series: 'grapevine_component_up{instance="reconnected", component="broker"}', values: 0x3 1x30}
      - {series: 'grapevine_component_up{instance="both", component="broker"}', values: 0x30}
      - {series: 'grapevine_component_up{instance="both", component="bridge"}', values: 0x30}
      - {series: 'grapevine_ready{instance="both"}', values: 0x30}
      - {series: 'grapevine_build_info{instance="both", command="bridge"}', values: 1x30}
      - {series: 'grapevine_component_up{instance="unread", component="bridge"}', values: 0x30}
      - {series: 'grapevine_condition_active{instance="unread", condition="queue_unread", severity="critical"}', values: 1x30}
      - {series: 'grapevine_component_up{instance="alarm", component="broker"}', values: 0x30}
      - {series: 'grapevine_condition_active{instance="alarm", condition="broker_alarm", severity="critical"}', values: 1x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="GrapevineComponentDown", instance="both", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevineCriticalCondition", instance="unread", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevineCriticalCondition", instance="alarm", severity="critical"}', value: 1}

  - name: uploads
    interval: 1m
    input_series:
      - {series: 'grapevine_http_requests_total{instance="failing", operation="upload", code="201"}', values: 0+9x30}
      - {series: 'grapevine_http_requests_total{instance="failing", operation="upload", code="500"}', values: 0+1x30}
      - {series: 'grapevine_http_requests_total{instance="rare", operation="upload", code="201"}', values: 0+99x30}
      - {series: 'grapevine_http_requests_total{instance="rare", operation="upload", code="500"}', values: 0+1x30}
      - {series: 'grapevine_http_requests_total{instance="idle", operation="upload", code="500"}', values: 0x30}
      - {series: 'grapevine_http_requests_total{instance="client-errors", operation="upload", code="413"}', values: 0+9x30}
      - {series: 'grapevine_http_requests_total{instance="downloads", operation="download", code="500"}', values: 0+9x30}
      - {series: 'grapevine_http_requests_total{instance="recovered", operation="upload", code="507"}', values: 0+9x10 90x20}
      - {series: 'grapevine_ready{instance="recovered"}', values: 0x10 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="GrapevineUploadsFailing", instance="failing", severity="warning"}', value: 1}

  - name: outbox and rollouts
    interval: 1m
    input_series:
      - {series: 'grapevine_outbox_oldest_age_seconds{instance="outbox"}', values: 600+60x30}
      - {series: 'grapevine_rollout_oldest_incomplete_age_seconds{instance="outbox"}', values: 3600+60x30}
      - {series: 'grapevine_outbox_oldest_age_seconds{instance="busy"}', values: 5x30}
      - {series: 'grapevine_rollout_oldest_incomplete_age_seconds{instance="busy"}', values: 0+60x30}
      - {series: 'grapevine_outbox_oldest_age_seconds{instance="no-broker"}', values: 600+60x30}
      - {series: 'grapevine_component_up{instance="no-broker", component="broker"}', values: 0x30}
      - {series: 'grapevine_rollout_oldest_incomplete_age_seconds{instance="rollout"}', values: 3600+60x30}
      - {series: 'grapevine_condition_active{instance="rollout", condition="machines_offline", severity="warning"}', values: 0x30}
      - {series: 'grapevine_rollout_oldest_incomplete_age_seconds{instance="offline"}', values: 3600+60x30}
      - {series: 'grapevine_condition_active{instance="offline", condition="machines_offline", severity="warning"}', values: 1x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="GrapevineOutboxStuck", instance="outbox", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevineComponentDown", instance="no-broker", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevineRolloutStuck", instance="rollout", severity="warning"}', value: 1}
          - {labels: '{alertname="GrapevineWarningCondition", instance="offline", severity="warning"}', value: 1}

  - name: staged rollouts
    interval: 1m
    input_series:
      - {series: 'grapevine_staged_rollouts{instance="aborted", state="aborted"}', values: 1x30}
      - {series: 'grapevine_staged_rollouts{instance="pushed-again", state="aborted"}', values: 1x5 0x25}
      - {series: 'grapevine_staged_rollouts{instance="paused", state="paused"}', values: 1x30}
      - {series: 'grapevine_staged_rollouts{instance="paused", state="aborted"}', values: 0x30}
      - {series: 'grapevine_staged_rollout_stalled_seconds{instance="paused"}', values: 0x30}
      - {series: 'grapevine_staged_rollout_stalled_seconds{instance="stuck"}', values: 0+60x30}
      - {series: 'grapevine_staged_rollout_stalled_seconds{instance="slow"}', values: 0+60x18 0+60x11}
    promql_expr_test:
      - expr: *firing
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="GrapevineStagedRolloutAborted", instance="aborted", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="GrapevineStagedRolloutAborted", instance="aborted", severity="warning"}', value: 1}
          - {labels: '{alertname="GrapevineStagedRolloutStuck", instance="stuck", severity="warning"}', value: 1}

  - name: services
    interval: 1m
    input_series:
      - {series: 'grapevine_services{instance="degraded", state="blocked"}', values: 1x10 0x20}
      - {series: 'grapevine_services{instance="degraded", state="stopped"}', values: 0x10 1x20}
      - {series: 'grapevine_services{instance="started", state="unstarted"}', values: 1x5 0x25}
      - {series: 'grapevine_services{instance="repair", state="drained"}', values: 1x30}
      - {series: 'grapevine_services{instance="offline", state="offline"}', values: 1x30}
      - {series: 'grapevine_condition_active{instance="offline", condition="machines_offline", severity="warning"}', values: 1x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GrapevineServiceDegraded", instance="degraded", severity="warning"}', value: 1}
          - {labels: '{alertname="GrapevineWarningCondition", instance="offline", severity="warning"}', value: 1}

  # The clock starts at 0. 1728000 is 20 days later, and 31536000 a year.
  - name: certificates
    interval: 1m
    input_series:
      - {series: 'grapevine_certificate_expiry_timestamp_seconds{instance="peer", certificate="member"}', values: 1728000x30}
      - {series: 'grapevine_certificate_expiry_timestamp_seconds{instance="server", certificate="member"}', values: 31536000x30}
      - {series: 'grapevine_certificate_expiry_timestamp_seconds{instance="server", certificate="https"}', values: 1728000x30}
      - {series: 'grapevine_certificate_expiry_timestamp_seconds{instance="expired", certificate="https"}', values: 60x30}
    alert_rule_test:
      - eval_time: 20m
        alertname: GrapevineCertificateExpiring
        exp_alerts:
          - exp_labels: {instance: peer, certificate: member, severity: warning}
            exp_annotations:
              summary: The member certificate of peer expires in 19d 23h 40m 0s
              description: >-
                Daily renewal is failing. Run `grapevine cluster renew HOST:PORT` on this machine, with the address
                of a peer on the machine that has the CA key.
          - exp_labels: {instance: expired, certificate: https, severity: warning}
            exp_annotations:
              summary: The https certificate of expired has expired
              description: >-
                Replace the `--tls-cert` and `--tls-key` files; the server reloads them. With `--tls-self-signed`,
                the server's log says why renewal fails. If its data directory has no tls-ca.crt yet, restart the
                server and give clients that file.

  - name: disks and file descriptors
    interval: 1m
    input_series:
      - {series: 'grapevine_disk_free_bytes{instance="low", directory="data"}', values: 5x30}
      - {series: 'grapevine_disk_size_bytes{instance="low", directory="data"}', values: 100x30}
      - {series: 'grapevine_disk_free_bytes{instance="low", directory="export"}', values: 5x30}
      - {series: 'grapevine_disk_size_bytes{instance="low", directory="export"}', values: 100x30}
      - {series: 'grapevine_disk_free_bytes{instance="healthy", directory="data"}', values: 50x30}
      - {series: 'grapevine_disk_size_bytes{instance="healthy", directory="data"}', values: 100x30}
      - {series: 'grapevine_disk_free_bytes{instance="full", directory="data"}', values: 0x30}
      - {series: 'grapevine_disk_size_bytes{instance="full", directory="data"}', values: 100x30}
      - {series: 'grapevine_condition_active{instance="full", condition="disk_full", severity="critical"}', values: 1x30}
      - {series: 'process_open_fds{instance="leaking"}', values: 95x30}
      - {series: 'process_max_fds{instance="leaking"}', values: 100x30}
      - {series: 'grapevine_build_info{instance="leaking", command="serve"}', values: 1x30}
      - {series: 'process_open_fds{instance="healthy"}', values: 50x30}
      - {series: 'process_max_fds{instance="healthy"}', values: 100x30}
      - {series: 'grapevine_build_info{instance="healthy", command="serve"}', values: 1x30}
      - {series: 'process_open_fds{instance="other-exporter"}', values: 95x30}
      - {series: 'process_max_fds{instance="other-exporter"}', values: 100x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="GrapevineDiskLow", instance="low", severity="warning"}', value: 1}
          - {labels: '{alertname="GrapevineCriticalCondition", instance="full", severity="critical"}', value: 1}
          - {labels: '{alertname="GrapevineFileDescriptorsLow", instance="leaking", severity="warning"}', value: 1}
