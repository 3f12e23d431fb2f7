// The types of `GET /ui/state`. Only the type checker reads this file. `null` means unknown or not applicable.

/**
 * @typedef {object} State
 * @property {string} scope
 * @property {string} served_by The member that has answered.
 * @property {string} version
 * @property {number} now That member's clock, in milliseconds since 1970.
 * @property {number} age_ms The age of the members' answers.
 * @property {boolean} read_only
 * @property {boolean} needs_password
 * @property {{name: string, is_current: boolean, age_seconds: ?number}} store The serving member's copy of the keys.
 * @property {?string} leader
 * @property {Member[]} members
 * @property {?Replication} replication
 * @property {?{upstream: ?string}} standby_cluster
 * @property {?{until: ?string, reason: ?string}} maintenance
 * @property {?{at: string, to: ?string}} scheduled_switchover
 * @property {?Etcd} etcd
 * @property {?Backup} backup
 * @property {Change[]} changes Newest first.
 * @property {LossReport[]} other_losses The reports that belong to no change.
 */

/**
 * @typedef {object} Member
 * @property {string} name
 * @property {"agent" | "etcd" | "none"} source Where the fields below come from.
 * @property {?boolean} has_key Whether its member key exists in etcd.
 * @property {?string} site
 * @property {?string} address
 * @property {?string} dashboard
 * @property {?string} role `leader` is a member that holds the lease but is not the primary at present.
 * @property {?string} state
 * @property {?string} replication_state
 * @property {?string} sync
 * @property {?number} timeline
 * @property {?string} lsn
 * @property {?number} receive_lag In bytes.
 * @property {?number} replay_lag In bytes.
 * @property {boolean} replay_paused
 * @property {boolean} delayed
 * @property {?string} upstream The standby that it streams from.
 * @property {boolean} from_archive
 * @property {boolean} failsafe
 * @property {?number} server_version
 * @property {?string} version
 * @property {?Record<string, unknown>} tags
 * @property {?Progress} progress
 * @property {?string[]} pending_restart
 * @property {?string} scheduled_restart
 * @property {?{pending_files: number, lag_seconds: number, error: ?string}} archive
 * @property {?number} checksum_failures
 * @property {?string} needs_operator
 * @property {?string} waits
 * @property {?string} guard
 * @property {?string} topology_error
 */

/**
 * @typedef {object} Progress
 * @property {string} what
 * @property {number} seconds
 * @property {number} [done_bytes]
 * @property {number} [total_bytes]
 * @property {number} [percent]
 * @property {string} [lsn]
 * @property {number} [bytes_per_second]
 * @property {number} [eta_seconds]
 */

/**
 * @typedef {object} Backup The state of managed backups.
 * @property {?number} newest When the newest one ended, in seconds since 1970.
 * @property {boolean} is_overdue
 * @property {?string} running_on
 * @property {number} failures
 * @property {number} verification_failures
 * @property {?number} recoverable_from The start of the last period to which a recovery is possible.
 * @property {boolean} has_gap The newest commits cannot be recovered.
 * @property {boolean} is_damaged A file in the repository does not match its checksum.
 * @property {?number} verified When a test restore last succeeded.
 * @property {?number} checked When all checksums were last found correct.
 * @property {string[]} without_access The members that cannot use the repository.
 */

/**
 * @typedef {object} Replication
 * @property {"off" | "on" | "quorum"} mode
 * @property {number} needed How many of `standbys` a commit waits for.
 * @property {string[]} standbys
 * @property {string[]} electable
 */

/**
 * @typedef {object} Etcd
 * @property {boolean} has_quorum
 * @property {number} age_seconds
 * @property {EtcdMember[]} members
 */

/**
 * @typedef {object} EtcdMember
 * @property {string} name
 * @property {boolean} is_witness
 * @property {boolean} is_leader
 * @property {boolean} is_learner
 * @property {boolean} answers
 * @property {boolean} has_leader
 * @property {string[]} alarms
 */

/**
 * @typedef {object} Change
 * @property {?number} timeline
 * @property {?string} lsn
 * @property {?string} at
 * @property {?string} from
 * @property {?string} to
 * @property {?string} cause
 * @property {?string} trigger How the new leader saw the lease end.
 * @property {?string} reason Why the former leader gave it up.
 * @property {"lost" | "unacknowledged" | "none" | "none_acknowledged" | "same_data" | "standby_cluster" | "unknown"} loss
 * @property {LossReport[]} reports
 */

/** @typedef {{member: string, at: string, transactions: number, bytes: number, text: string}} LossReport */

/** @typedef {"ok" | "info" | "warning" | "critical" | "unknown"} Level Each one has its own icon and color. */

export {};
