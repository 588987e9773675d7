# Alert rules for Prometheus. `alerts_test.yml` tests them: `promtool test rules alerts_test.yml`.
#
# The thresholds are in outbox: `outbox_problems` counts only the problems that need a person, as `outbox check` does.
# `runbook` is a section of outbox's documentation.
groups:
  - name: outbox
    rules:
      # This fires if a service has run within the last day, and has no process now. After a day the alert ends, even if the service is still down.
      # To exclude a service that scales to zero, write `max_over_time(outbox_running{service!="reports"}[1d])`.
      - alert: OutboxServiceIsDown
        expr: max by (service) (max_over_time(outbox_running[1d])) unless max by (service) (outbox_running) == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }}: no process runs, or Prometheus reaches none"
          runbook: docs/production/runbook.md#no-process-runs

      # This also covers a process that only publishes, and has no runtime.
      # The window needs two samples, also at Prometheus's default interval of one minute.
      - alert: OutboxPublishingFails
        expr: sum by (service, operation) (increase(outbox_operation_failures_total{operation=~"begin|publish|cancel|commit"}[150s])) > 0
        for: 5m
        labels: { severity: error }
        annotations:
          summary: "{{ $labels.service }}: the application's `{{ $labels.operation }}` keeps failing"
          runbook: docs/production/runbook.md#an-operation-fails

      - alert: OutboxMessagesLost
        expr: max by (service, component) (outbox_problems{code="messages-lost"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: the broker has lost messages"
          runbook: docs/production/runbook.md#lost-messages

      - alert: OutboxDeadLetters
        expr: max by (service, component) (outbox_problems{code="dead-letters"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: there are dead letters"
          runbook: docs/production/runbook.md#dead-letters

      - alert: OutboxMessagesExpiring
        expr: max by (service, component) (outbox_problems{code="messages-expiring"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: the stream will soon delete messages that wait"
          runbook: docs/production/runbook.md#lost-messages

      - alert: OutboxDatabaseWaits
        expr: max by (service, component) (outbox_problems{code="database-wait"}) > 0
        for: 1m
        labels: { severity: error }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: statements wait for a lock or a standby"
          runbook: docs/production/runbook.md#an-operation-fails

      - alert: OutboxOperationFails
        expr: max by (service, component) (outbox_problems{code="operation-failing"}) > 0
        for: 2m
        labels: { severity: error }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: an operation of outbox keeps failing"
          runbook: docs/production/runbook.md#an-operation-fails

      - alert: OutboxHandlersFail
        expr: max by (service, component) (outbox_problems{code="handlers-failing"}) > 0
        labels: { severity: error }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: handlers keep failing"
          runbook: docs/production/runbook.md#a-consumer-makes-no-progress

      - alert: OutboxWorkHasNoProcess
        expr: max by (service, component) (outbox_problems{code="no-process"}) > 0
        for: 1m
        labels: { severity: error }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: a process is missing, or cannot write its heartbeat"
          runbook: docs/production/runbook.md#no-process-runs

      - alert: OutboxStalled
        expr: max by (service, component) (outbox_problems{code="stalled"}) > 0
        for: 2m
        labels: { severity: error }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: work waits, and makes no progress"
          runbook: docs/production/runbook.md#a-consumer-makes-no-progress

      - alert: OutboxWrongSetting
        expr: max by (service, component) (outbox_problems{code="settings"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: a setting can cause duplicates or outages"
          runbook: docs/production/runbook.md#an-operation-fails

      - alert: OutboxPausedForLong
        expr: max by (service, component) (outbox_problems{code="paused"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: messages wait behind a pause of more than an hour"
          runbook: docs/production/runbook.md#a-consumer-makes-no-progress

      - alert: OutboxRetrying
        expr: max by (service, component) (outbox_problems{code="retrying"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: messages fail again and again"
          runbook: docs/production/runbook.md#a-consumer-makes-no-progress

      - alert: OutboxBehind
        expr: max by (service, component) (outbox_problems{code="behind"}) > 0
        labels: { severity: error }
        annotations:
          summary: "{{ $labels.service }}{{ with $labels.component }}, {{ . }}{{ end }}: the backlog has grown for ten minutes"
          runbook: docs/production/runbook.md#the-backlog-grows

      - alert: OutboxCannotSee
        expr: max by (service, code) (outbox_problems{code=~"schema|database|broker|unknown"}) > 0
        for: 2m
        labels: { severity: error }
        annotations:
          summary: "{{ $labels.service }} ({{ $labels.code }}): a part of the service cannot be read, so its problems are unknown"
          runbook: docs/production/runbook.md#an-operation-fails
