# Tests of `alerts.yml`. In each test, the service `shop` has the fault, and the service `billing` is healthy.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: the last process of one service dies
    interval: 30s
    input_series:
      - { series: 'outbox_running{service="shop", instance="a"}', values: 1x4 stale }
      - { series: 'outbox_running{service="shop", instance="b"}', values: 1x4 0x40 }
      # A deploy of `billing` leaves a gap of a minute.
      - { series: 'outbox_running{service="billing", instance="c"}', values: 1x4 stale }
      - { series: 'outbox_running{service="billing", instance="d"}', values: _x7 1x40 }
    alert_rule_test:
      - { alertname: OutboxServiceIsDown, eval_time: 4m, exp_alerts: [] }
      - alertname: OutboxServiceIsDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: { service: shop, severity: critical }
            exp_annotations:
              summary: "shop: no process runs, or Prometheus reaches none"
              runbook: docs/production/runbook.md#no-process-runs

  - name: publishing keeps failing
    interval: 1m
    input_series:
      - { series: 'outbox_operation_failures_total{service="shop", operation="publish"}', values: 0+1x10 }
      - { series: 'outbox_operation_failures_total{service="billing", operation="publish"}', values: 0+1x2 2x8 }
    alert_rule_test:
      - alertname: OutboxPublishingFails
        eval_time: 6m
        exp_alerts:
          - exp_labels: { service: shop, operation: publish, severity: error }
            exp_annotations:
              summary: "shop: the application's `publish` keeps failing"
              runbook: docs/production/runbook.md#an-operation-fails

  - name: messages-lost
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="messages-lost", component="consumer mails"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="messages-lost", component="consumer mails"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxMessagesLost
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, component: consumer mails, severity: critical }
            exp_annotations:
              summary: "shop, consumer mails: the broker has lost messages"
              runbook: docs/production/runbook.md#lost-messages

  - name: dead-letters
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="dead-letters"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="dead-letters"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxDeadLetters
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, severity: critical }
            exp_annotations:
              summary: "shop: there are dead letters"
              runbook: docs/production/runbook.md#dead-letters

  - name: messages-expiring
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="messages-expiring", component="consumer mails"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="messages-expiring", component="consumer mails"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxMessagesExpiring
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, component: consumer mails, severity: critical }
            exp_annotations:
              summary: "shop, consumer mails: the stream will soon delete messages that wait"
              runbook: docs/production/runbook.md#lost-messages

  - name: database-wait
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="database-wait"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="database-wait"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxDatabaseWaits
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, severity: error }
            exp_annotations:
              summary: "shop: statements wait for a lock or a standby"
              runbook: docs/production/runbook.md#an-operation-fails

  - name: operation-failing
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="operation-failing", component="consumer mails"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="operation-failing", component="consumer mails"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxOperationFails
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, component: consumer mails, severity: error }
            exp_annotations:
              summary: "shop, consumer mails: an operation of outbox keeps failing"
              runbook: docs/production/runbook.md#an-operation-fails

  - name: handlers-failing
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="handlers-failing", component="consumer mails"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="handlers-failing", component="consumer mails"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxHandlersFail
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, component: consumer mails, severity: error }
            exp_annotations:
              summary: "shop, consumer mails: handlers keep failing"
              runbook: docs/production/runbook.md#a-consumer-makes-no-progress

  - name: no-process
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="no-process", component="consumer mails"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="no-process", component="consumer mails"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxWorkHasNoProcess
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, component: consumer mails, severity: error }
            exp_annotations:
              summary: "shop, consumer mails: a process is missing, or cannot write its heartbeat"
              runbook: docs/production/runbook.md#no-process-runs

  - name: stalled
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="stalled", component="consumer mails"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="stalled", component="consumer mails"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxStalled
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, component: consumer mails, severity: error }
            exp_annotations:
              summary: "shop, consumer mails: work waits, and makes no progress"
              runbook: docs/production/runbook.md#a-consumer-makes-no-progress

  - name: settings
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="settings"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="settings"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxWrongSetting
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, severity: warning }
            exp_annotations:
              summary: "shop: a setting can cause duplicates or outages"
              runbook: docs/production/runbook.md#an-operation-fails

  - name: paused
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="paused", component="consumer mails"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="paused", component="consumer mails"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxPausedForLong
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, component: consumer mails, severity: warning }
            exp_annotations:
              summary: "shop, consumer mails: messages wait behind a pause of more than an hour"
              runbook: docs/production/runbook.md#a-consumer-makes-no-progress

  - name: retrying
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="retrying", component="consumer mails"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="retrying", component="consumer mails"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxRetrying
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, component: consumer mails, severity: warning }
            exp_annotations:
              summary: "shop, consumer mails: messages fail again and again"
              runbook: docs/production/runbook.md#a-consumer-makes-no-progress

  - name: behind
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="behind", component="consumer mails"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="behind", component="consumer mails"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxBehind
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, component: consumer mails, severity: error }
            exp_annotations:
              summary: "shop, consumer mails: the backlog has grown for ten minutes"
              runbook: docs/production/runbook.md#the-backlog-grows

  - name: broker
    interval: 1m
    input_series:
      - { series: 'outbox_problems{service="shop", code="broker"}', values: 1x5 }
      - { series: 'outbox_problems{service="billing", code="broker"}', values: 0x5 }
    alert_rule_test:
      - alertname: OutboxCannotSee
        eval_time: 3m
        exp_alerts:
          - exp_labels: { service: shop, code: broker, severity: error }
            exp_annotations:
              summary: "shop (broker): a part of the service cannot be read, so its problems are unknown"
              runbook: docs/production/runbook.md#an-operation-fails

  - name: a broker restarts within a minute
    interval: 30s
    input_series:
      - { series: 'outbox_problems{service="shop", code="operation-failing", component="relay default"}', values: 0 1 1 1 0x4 }
    alert_rule_test:
      - { alertname: OutboxOperationFails, eval_time: 90s, exp_alerts: [] }
