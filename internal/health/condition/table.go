package condition

import "unibus.internal/bus"

// The condition codes. Operators route and silence alerts by them, so a released code never changes.
const (
	NodeDown            bus.FaultCode = "node_down"
	NotReady            bus.FaultCode = "not_ready"
	ServerHangs         bus.FaultCode = "server_hangs"
	ClockWrong          bus.FaultCode = "clock"
	ClockSkew           bus.FaultCode = "clock_skew"
	ClockIncident       bus.FaultCode = "clock_incident"
	ClockUnguarded      bus.FaultCode = "clock_unguarded"
	LinkCut             bus.FaultCode = "link_cut"
	LinkCongested       bus.FaultCode = "link_congested"
	ConfigDiffers       bus.FaultCode = "config_differs"
	AccountMissing      bus.FaultCode = "account_missing"
	CertificateExpiring bus.FaultCode = "certificate_expiring"

	DiskLow             bus.FaultCode = "disk_low"
	WriteFailed         bus.FaultCode = "write_failed"
	DiskRefused         bus.FaultCode = "disk_refused"
	DiskOvercommitted   bus.FaultCode = "disk_overcommitted"
	MemoryOvercommitted bus.FaultCode = "memory_overcommitted"
	StoreNearLimit      bus.FaultCode = "store_near_limit"
	BucketNearLimit     bus.FaultCode = "bucket_near_limit"
	LimitNear           bus.FaultCode = "limit_near"

	RoomLost                bus.FaultCode = "room_lost"
	RoomReset               bus.FaultCode = "room_reset"
	RoomsUnrecorded         bus.FaultCode = "rooms_unrecorded"
	MessagesNotStored       bus.FaultCode = "messages_not_stored"
	StreamsUnavailable      bus.FaultCode = "streams_unavailable"
	InternalStreamFails     bus.FaultCode = "internal_stream_fails"
	AccountStreamLeaderless bus.FaultCode = "account_stream_leaderless"
	ConsumerSkipped         bus.FaultCode = "consumer_skipped"
	ConsumerRewound         bus.FaultCode = "consumer_rewound"
	MemoryStreamEmptied     bus.FaultCode = "memory_stream_emptied"
	ExpiryBlocked           bus.FaultCode = "expiry_blocked"
	QueueUnprotected        bus.FaultCode = "queue_unprotected"

	Copying             bus.FaultCode = "copying"
	ReplicaDamaged      bus.FaultCode = "replica_damaged"
	ReplicaIncomplete   bus.FaultCode = "replica_incomplete"
	ReplicaSurplus      bus.FaultCode = "replica_surplus"
	ReplicaLags         bus.FaultCode = "replica_lags"
	ReplicaFails        bus.FaultCode = "replica_fails"
	LacksStreams        bus.FaultCode = "lacks_streams"
	LacksAssignments    bus.FaultCode = "lacks_assignments"
	StoreUnchecked      bus.FaultCode = "store_unchecked"
	RepairFailed        bus.FaultCode = "repair_failed"
	RestartNeeded       bus.FaultCode = "restart_needed"
	RecoveryBlocked     bus.FaultCode = "recovery_blocked"
	StreamUnrecoverable bus.FaultCode = "stream_unrecoverable"
	RestartForDamage    bus.FaultCode = "restart_for_damage"
	RestartToCopy       bus.FaultCode = "restart_after_empty_start"
	RestartToRecover    bus.FaultCode = "restart_to_recover"
	RestartForMetadata  bus.FaultCode = "restart_for_metadata"

	AuthCalloutMissing    bus.FaultCode = "auth_callout_missing"
	AuthCalloutKeys       bus.FaultCode = "auth_callout_keys"
	AuthServiceDown       bus.FaultCode = "auth_service_down"
	LoginOverload         bus.FaultCode = "login_overload"
	ServerSilent          bus.FaultCode = "server_silent"
	DisconnectUnconfirmed bus.FaultCode = "disconnect_unconfirmed"
	DisconnectLate        bus.FaultCode = "disconnect_late"
	RecordsUnreadable     bus.FaultCode = "records_unreadable"
	StateBackupUnsaved    bus.FaultCode = "state_backup_unsaved"
	AuditIncomplete       bus.FaultCode = "audit_incomplete"
	AuditTruncated        bus.FaultCode = "audit_truncated"

	Unclassified bus.FaultCode = "unclassified"
)

// table has one row for each code. Each row needs an entry in docs/operate/conditions.md.
var table = []Row{
	// Nodes and links
	{NodeDown, Warning, "UnibusServiceDown", 0, "the node does not respond"},
	{NotReady, Warning, "UnibusNotReady", 0, "the node is not ready"},
	{ServerHangs, Critical, FaultAlert, 0, "nats-server does not answer health checks"},
	{ClockWrong, Critical, FaultAlert, 0, "the node's clock disagrees with both other nodes"},
	{ClockSkew, Warning, RiskAlert, 0, "the node's clock differs from another node's"},
	{ClockIncident, Warning, RiskAlert, 0, "nats-server has run on a wrong clock and may have deleted messages"},
	{ClockUnguarded, Warning, RiskAlert, 0, "the node's clock guard is turned off or not working"},
	{LinkCut, Warning, "UnibusRouteMissing", 0, "two nodes cannot reach each other"},
	{LinkCongested, Warning, "UnibusLinkCongested", 0, "the link between two nodes is congested"},
	{ConfigDiffers, Warning, RiskAlert, 0, "the node's configuration differs from the others"},
	{AccountMissing, Warning, RiskAlert, 0, "an account that has streams is missing from the configuration"},
	{CertificateExpiring, Warning, "UnibusCertificateExpiring", 0, "a TLS certificate expires soon"},

	// Disk space and limits
	{DiskLow, Warning, RiskAlert, 0, "the disk is more than 90% full"},
	{WriteFailed, Critical, FaultAlert, 0, "the disk rejects writes"},
	{DiskRefused, Critical, FaultAlert, 0, "the data disk is missing or was swapped"},
	{DiskOvercommitted, Warning, RiskAlert, 0, "the accounts' disk limits exceed the available space"},
	{MemoryOvercommitted, Warning, RiskAlert, 0, "the accounts' memory limits exceed the available memory"},
	{StoreNearLimit, Warning, "UnibusStorageNearLimit", 0, "JetStream is close to its storage limit"},
	{BucketNearLimit, Warning, "UnibusBucketNearLimit", ClusterWide, "an internal bucket is filling up"},
	{LimitNear, Warning, "UnibusFullSoon", ClusterWide, "a capacity limit will be reached soon"},

	// Streams and rooms
	{RoomLost, Critical, RiskAlert, ClusterWide | Outage, "a durable room has lost its stream and rejects messages"},
	{RoomReset, Critical, RiskAlert, ClusterWide, "a durable room has lost stored messages"},
	{RoomsUnrecorded, Warning, "UnibusRoomsUnrecorded", Advisory, "the node cannot store messages for some durable rooms"},
	{MessagesNotStored, Critical, "UnibusMessagesNotStored", Advisory, "the node fails to store most messages for durable rooms"},
	{StreamsUnavailable, Critical, "UnibusStreamUnavailable", ClusterWide | Outage, "a room or file stream has no quorum"},
	{InternalStreamFails, Critical, "UnibusNoNodeReady", ClusterWide, "an internal stream does not work"},
	{AccountStreamLeaderless, Critical, "UnibusAppStreamLeaderless", AboutReplica, "an application stream has no leader"},
	{ConsumerSkipped, Critical, RiskAlert, AboutReplica, "a consumer may have skipped messages"},
	{ConsumerRewound, Warning, RiskAlert, AboutReplica, "a single-replica consumer has lost its position"},
	{MemoryStreamEmptied, Warning, RiskAlert, Advisory, "a restart has emptied a single-replica memory stream"},
	{ExpiryBlocked, Warning, RiskAlert, ClusterWide, "a message dated in the future keeps later ones from expiring"},
	{QueueUnprotected, Warning, RiskAlert, ClusterWide | Advisory, "a room's retention limits can delete the unfinished jobs of a queue"},

	// Replicas and repairs
	{Copying, Info, "", AboutReplica, "the node is copying replicas from the others"},
	{ReplicaDamaged, Critical, "UnibusReplicaDamaged", AboutReplica, "a replica is corrupt"},
	{ReplicaIncomplete, Warning, RiskAlert, AboutReplica, "replicas may be missing messages"},
	{ReplicaSurplus, Warning, RiskAlert, AboutReplica, "a replica has messages that both others are missing"},
	{ReplicaLags, Warning, RiskAlert, AboutReplica, "a replica lags behind or differs from the others"},
	{ReplicaFails, Warning, RiskAlert, AboutReplica, "a replica does not work"},
	{LacksStreams, Critical, FaultAlert, AboutReplica, "streams are missing from the node's store"},
	{LacksAssignments, Critical, RiskAlert, AboutReplica, "nats-server has forgotten consumers or streams that another node has"},
	{StoreUnchecked, Warning, RiskAlert, 0, "the store is not being checked for corruption"},
	{RepairFailed, Critical, RiskAlert, AboutReplica, "the node cannot start a repair"},
	{RestartNeeded, Warning, RiskAlert, AboutReplica, "a repair is waiting for you to restart nats-server"},
	{RecoveryBlocked, Critical, RiskAlert, AboutReplica, "the recovery of a stream is waiting for another node"},
	{StreamUnrecoverable, Critical, RiskAlert, AboutReplica | ClusterWide, "no node has a usable copy of a stream"},
	{RestartForDamage, Critical, FaultAlert, AboutReplica, "nats-server must restart to replace a corrupt replica"},
	{RestartToCopy, Critical, FaultAlert, AboutReplica, "nats-server must restart to copy incomplete replicas again"},
	{RestartToRecover, Critical, FaultAlert, AboutReplica, "nats-server must restart to recover a stream"},
	{RestartForMetadata, Critical, FaultAlert, AboutReplica, "nats-server must restart to get forgotten consumers or streams back"},

	// Access and the audit log
	{AuthCalloutMissing, Critical, "UnibusNotReady", 0, "nats-server rejects every user without asking the auth service"},
	{AuthCalloutKeys, Critical, "UnibusNotReady", 0, "logins time out because nats-server and the auth service have different keys"},
	{AuthServiceDown, Warning, "UnibusCalloutWithoutLease", 0, "the node's auth service is not handling logins"},
	{LoginOverload, Warning, "UnibusLoginOverload", Advisory, "too many clients are connecting at once"},
	{ServerSilent, Warning, "UnibusServerSilent", Advisory, "the auth service cannot list the connections of a nats-server"},
	{DisconnectUnconfirmed, Critical, "UnibusClosingUnproven", Advisory, "connections that have lost access may still be open"},
	{DisconnectLate, Critical, "UnibusSweepFindings", Advisory, "a connection stayed open after losing access"},
	{RecordsUnreadable, Warning, "UnibusBrokenRecords", ClusterWide | Advisory, "some access records cannot be read"},
	{StateBackupUnsaved, Warning, RiskAlert, Advisory, "the node cannot save its state backup"},
	{AuditIncomplete, Critical, "UnibusAuditIncomplete", Advisory, "audit log entries could not be written"},
	{AuditTruncated, Critical, "UnibusAuditPushedOut", ClusterWide | Advisory, "the audit log is dropping entries early"},

	// Mixed versions
	{Unclassified, Warning, RiskAlert, 0, "the node reports a problem that this release cannot classify"},
}
