# Prometheus alert rules for Highwater. They expect one scrape job per cluster, with a name that starts with "highwater".
# docs/reference/problems.md says what to do about each problem code.
groups:
  - name: highwater
    rules:
      - alert: HighwaterScrapeFailing
        expr: up{job=~"highwater.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} does not respond. Start it, and check the scraper's key."}
      - alert: HighwaterDiskFillingUp
        expr: predict_linear(highwater_disk_free_bytes[1h], 6 * 3600) < 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "The disk of {{ $labels.instance }} will be full within six hours."}
      - alert: HighwaterCertificateExpiring
        expr: highwater_tls_certificate_expires_seconds - time() < 2 * 86400
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.file }} expires within two days. Renew it."}
      - alert: HighwaterSpoolMayHaveLostWrites
        expr: max by (job, account, spool) (delta(highwater_spool_possible_loss_epoch[1h])) > 0
        labels: {severity: critical}
        annotations: {summary: "An election of spool {{ $labels.spool }} may have lost writes."}
      - alert: HighwaterMessagesExpired
        expr: sum by (job, account, queue) (increase(highwater_queue_expired_total[1h])) > 0
        labels: {severity: info}
        annotations: {summary: "Messages of queue {{ $labels.queue }} expired before they were consumed."}

  - name: highwater-problems
    rules:
      - alert: HighwaterNodeStopped
        expr: max by (job, code) (highwater_problems{code="node_stopped"}) > 0
        labels: {severity: critical}
        annotations: {summary: "A write or sync of the WAL failed, or a thread ended."}
      - alert: HighwaterNodeDismissed
        expr: max by (job, code) (highwater_problems{code="node_dismissed"}) > 0
        labels: {severity: critical}
        annotations: {summary: "The node was replaced or drained, and the cluster no longer accepts it."}
      - alert: HighwaterNodeNotAccepted
        expr: max by (job, code) (highwater_problems{code="node_not_accepted"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "The node is not ready, because it and the others disagree about who or where a member is."}
      - alert: HighwaterRecoveryNeeded
        expr: max by (job, code) (highwater_problems{code="recovery_needed"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "A majority of the nodes runs without its replicas."}
      - alert: HighwaterNoMajority
        expr: max by (job, code) (highwater_problems{code="no_majority"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "The node reaches too few others."}
      - alert: HighwaterNodeNotReady
        expr: max by (job, code) (highwater_problems{code="node_not_ready"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "The node is starting, stopping or catching up."}
      - alert: HighwaterDiskFull
        expr: max by (job, code) (highwater_problems{code="disk_full"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "Writes are rejected."}
      - alert: HighwaterNoLeader
        expr: max by (job, code) (highwater_problems{code="no_leader"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "Groups have no leader, or this node cannot reach it."}
      - alert: HighwaterSpoolUnavailable
        expr: max by (job, code) (highwater_problems{code="spool_unavailable"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "A spool has no primary that takes sends."}
      - alert: HighwaterSpoolWaiting
        expr: max by (job, code) (highwater_problems{code="spool_waiting"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "Fewer copies are up than the spool's numSync needs, so its writes wait."}
      - alert: HighwaterPdsFailed
        expr: max by (job, code) (highwater_problems{code="pds_failed"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "The node that leads the PDS cannot open it, and no other can take over."}
      - alert: HighwaterPdsUnavailable
        expr: max by (job, code) (highwater_problems{code="pds_unavailable"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "XRPC requests through this node fail."}
      - alert: HighwaterPdsEmailFailing
        expr: max by (job, code) (highwater_problems{code="pds_email_failing"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "The PDS cannot send email, so two-factor logins fail."}
      - alert: HighwaterObjectStoreUnreadable
        expr: max by (job, code) (highwater_problems{code="object_store_unreadable"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "Reads of offloaded data have failed in the last ten seconds."}
      - alert: HighwaterCertificateInvalid
        expr: max by (job, code) (highwater_problems{code="certificate_invalid"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "Clients reject a listener's TLS certificate."}
      - alert: HighwaterNodeDown
        expr: max by (job, code) (highwater_problems{code="node_down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A node that holds replicas is not heard."}
      - alert: HighwaterNodeImpaired
        expr: max by (job, code) (highwater_problems{code="node_impaired"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A node has a stalled or full disk or a broken link, and has given its work to others."}
      - alert: HighwaterNodeBehind
        expr: max by (job, code) (highwater_problems{code="node_behind"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A node lacks writes that are five seconds old."}
      - alert: HighwaterDiskLow
        expr: max by (job, code) (highwater_problems{code="disk_low"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Less than 128 MiB is free, and queues reject sends."}
      - alert: HighwaterGroupStopped
        expr: max by (job, code) (highwater_problems{code="group_stopped"}) > 0
        labels: {severity: warning}
        annotations: {summary: "A node's replica of a group is corrupt or has stopped."}
      - alert: HighwaterGroupStarting
        expr: max by (job, code) (highwater_problems{code="group_starting"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A group is replaying its log, or recording a restore."}
      - alert: HighwaterDataCorrupt
        expr: max by (job, code) (highwater_problems{code="data_corrupt"}) > 0
        labels: {severity: warning}
        annotations: {summary: "A scrub or a read found corrupt data on a node, or in its object store."}
      - alert: HighwaterReplicaCorrupt
        expr: max by (job, code) (highwater_problems{code="replica_corrupt"}) > 0
        labels: {severity: warning}
        annotations: {summary: "A replica waits to be rebuilt, which needs an intact leader and the other replicas up."}
      - alert: HighwaterReplicaDiverged
        expr: max by (job, code) (highwater_problems{code="replica_diverged"}) > 0
        labels: {severity: warning}
        annotations: {summary: "Two replicas disagree about their history, usually after a disk was rolled back."}
      - alert: HighwaterReplicasMissing
        expr: max by (job, code) (highwater_problems{code="replicas_missing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Groups have fewer current replicas than they should, or theirs are moving."}
      - alert: HighwaterSpoolCopiesMissing
        expr: max by (job, code) (highwater_problems{code="spool_copies_missing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A spool has fewer current copies than it should, or its copies are moving."}
      - alert: HighwaterOffloadFailing
        expr: max by (job, code) (highwater_problems{code="offload_failing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The object store does not respond or rejects writes."}
      - alert: HighwaterPdsCannotLead
        expr: max by (job, code) (highwater_problems{code="pds_cannot_lead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "This node could not serve the PDS after a failover."}
      - alert: HighwaterOffsiteBehind
        expr: max by (job, code) (highwater_problems{code="offsite_behind"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Writes are not reaching the off-site backup. highwater_offsite_lag_seconds is the age of the oldest."}
      - alert: HighwaterPdsWritesFailing
        expr: max by (job, code) (highwater_problems{code="pds_writes_failing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The PDS cannot write a checkpoint or its witness file."}
      - alert: HighwaterNodeAbsent
        expr: max by (job, code) (highwater_problems{code="node_absent"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A member is down, and holds no replicas or has given them up."}
      - alert: HighwaterIdentityConflict
        expr: max by (job, code) (highwater_problems{code="identity_conflict"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "Two machines run as one member, and the newcomer is rejected."}
      - alert: HighwaterAddressUnknown
        expr: max by (job, code) (highwater_problems{code="address_unknown"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A member is not at its known address, or connects from one that is not accepted."}
      - alert: HighwaterLinkBroken
        expr: max by (job, code) (highwater_problems{code="link_broken"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "One node does not hear another, although both are up."}
      - alert: HighwaterDrainBlocked
        expr: max by (job, code) (highwater_problems{code="drain_blocked"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A drain needs a node that is down or impaired."}
      - alert: HighwaterLostWritesKept
        expr: max by (job, code) (highwater_problems{code="lost_writes_kept"}) > 0
        labels: {severity: warning}
        annotations: {summary: "A node keeps writes that a failover or a rollback gave up."}
      - alert: HighwaterClockSkewed
        expr: max by (job, code) (highwater_problems{code="clock_skewed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A system clock is more than 30 s off, and is ignored."}
      - alert: HighwaterClockJumped
        expr: max by (job, code) (highwater_problems{code="clock_jumped"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A single node's clock jumped."}
      - alert: HighwaterClockUnconfirmed
        expr: max by (job, code) (highwater_problems{code="clock_unconfirmed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "No majority of the clocks agrees, so nothing expires."}
      - alert: HighwaterLooksRestored
        expr: max by (job, code) (highwater_problems{code="looks_restored"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The data directory is a copy that was not marked."}
      - alert: HighwaterOffsiteShared
        expr: max by (job, code) (highwater_problems{code="offsite_shared"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Another server backs up to the same off-site prefix."}
      - alert: HighwaterOffsiteCleanupFailing
        expr: max by (job, code) (highwater_problems{code="offsite_cleanup_failing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "Old off-site backups cannot be deleted."}
      - alert: HighwaterOpenFilesLow
        expr: max by (job, code) (highwater_problems{code="open_files_low"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The node can hold no more spools."}
      - alert: HighwaterSendLimitReached
        expr: max by (job, code) (highwater_problems{code="send_limit_reached"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "A queue or an account is at a limit, and rejects sends."}
      - alert: HighwaterSendLimitNear
        expr: max by (job, code) (highwater_problems{code="send_limit_near"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "A queue or an account has used 80% of a limit on sends."}
      - alert: HighwaterMessagesOverdue
        expr: max by (job, code) (highwater_problems{code="messages_overdue"}) > 0
        labels: {severity: warning}
        annotations: {summary: "Messages passed their retention during an outage, and expire soon."}
      - alert: HighwaterMessagesExpired
        expr: max by (job, code) (highwater_problems{code="messages_expired"}) > 0
        labels: {severity: warning}
        annotations: {summary: "Messages expired without succeeding."}
      - alert: HighwaterDeadLetters
        expr: max by (job, code) (highwater_problems{code="dead_letters"}) > 0
        labels: {severity: warning}
        annotations: {summary: "A queue holds dead letters, which expire unless they are redriven."}
      - alert: HighwaterQueueStalled
        expr: max by (job, code) (highwater_problems{code="queue_stalled"}) > 0
        labels: {severity: warning}
        annotations: {summary: "Ready messages wait behind leases that no worker extends."}
      - alert: HighwaterStreamsOverdue
        expr: max by (job, code) (highwater_problems{code="streams_overdue"}) > 0
        labels: {severity: warning}
        annotations: {summary: "Streams passed their fixed expiry during an outage."}
      - alert: HighwaterSubscriptionFailing
        expr: max by (job, code) (highwater_problems{code="subscription_failing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A subscription does not deliver."}
      - alert: HighwaterDatabaseContested
        expr: max by (job, code) (highwater_problems{code="database_contested"}) > 0
        labels: {severity: warning}
        annotations: {summary: "Machines keep taking a database from each other."}
      - alert: HighwaterDatabaseWithoutWriter
        expr: max by (job, code) (highwater_problems{code="database_without_writer"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "A database has pending work and no writer."}
      - alert: HighwaterDatabaseUnprotected
        expr: max by (job, code) (highwater_problems{code="database_unprotected"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "`highwater protect` has stopped without closing a database, whose commits are not replicated."}
      - alert: HighwaterCaptureVanished
        expr: max by (job, code) (highwater_problems{code="capture_vanished"}) > 0
        for: 5m
        labels: {severity: info}
        annotations: {summary: "`db exec --capture` has stopped without closing a database, whose commits are not replicated."}
      - alert: HighwaterCaptureFailing
        expr: highwater_capture_protected == 0 or highwater_capture_oldest_pending_seconds > 30
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} does not replicate its commits. Its /healthz says why."}
      - alert: HighwaterPdsUnannounced
        expr: max by (job, code) (highwater_problems{code="pds_unannounced"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "After a restore, relays do not know what was lost."}
      - alert: HighwaterPdsRelay
        expr: max by (job, code) (highwater_problems{code="pds_relay"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A configured relay does not read the PDS, so its posts do not reach that network."}
      - alert: HighwaterPdsIdentity
        expr: max by (job, code) (highwater_problems{code="pds_identity"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The PDS disagrees with DID documents, or has revisions ahead of the clock."}
      - alert: HighwaterPdsAccountLimit
        expr: max by (job, code) (highwater_problems{code="pds_account_limit"}) > 0
        for: 1h
        labels: {severity: info}
        annotations: {summary: "The PDS has more accounts than a relay may accept."}
      - alert: HighwaterPdsRelayUnconfirmed
        expr: max by (job, code) (highwater_problems{code="pds_relay_unconfirmed"}) > 0
        for: 1h
        labels: {severity: info}
        annotations: {summary: "The PDS cannot tell whether a relay has its latest events."}
      - alert: HighwaterRehearsal
        expr: max by (job, code) (highwater_problems{code="rehearsal"}) > 0
        for: 1h
        labels: {severity: info}
        annotations: {summary: "The server is a rehearsal, which calls nothing outside and backs nothing up."}
      - alert: HighwaterZoneRisk
        expr: max by (job, code) (highwater_problems{code="zone_risk"}) > 0
        for: 1h
        labels: {severity: info}
        annotations: {summary: "The loss of one zone would stop the listed services."}
      - alert: HighwaterWitnessNeeded
        expr: max by (job, code) (highwater_problems{code="witness_needed"}) > 0
        for: 1h
        labels: {severity: info}
        annotations: {summary: "The loss of either of two nodes would stop replicated spools."}
      - alert: HighwaterSingleCopy
        expr: max by (job, code) (highwater_problems{code="single_copy"}) > 0
        for: 1h
        labels: {severity: info}
        annotations: {summary: "A spool in a cluster has one copy."}
