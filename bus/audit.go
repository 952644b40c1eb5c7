package bus

import "time"

// AuditKind is the kind of an audit log entry.
type AuditKind string

// The kinds of audit log entries. AuditAttempt is written before each change, and AuditOutcome after it. AuditDenial
// records a refused request. AuditConnect records an auth service's decision on a connection. AuditNode records that
// another node failed or recovered. A query for AuditDenial also gets the AuditConnect entries that deny.
const (
	AuditAttempt AuditKind = "attempt"
	AuditOutcome AuditKind = "outcome"
	AuditDenial  AuditKind = "denial"
	AuditConnect AuditKind = "connect"
	AuditNode    AuditKind = "node"
)

// AuditConnectionLimit is the audit log action that reports a user with more connections than the servers allow. While the
// user is over the limit, each auth service repeats it every ten minutes.
const AuditConnectionLimit = "connect.crowded"

// AuditEntry is one entry of the audit log. It never contains a secret: no token, seed, signature, payload or request
// body.
type AuditEntry struct {
	At       time.Time `json:"at"`
	Kind     AuditKind `json:"kind"`
	Action   string    `json:"action" doc:"What was done, such as user.add, room.member.remove or connect."`
	Actor    string    `json:"actor,omitempty" doc:"The public nkey of the user who acted, or 'direct' if an operator bypassed this API with the cluster's emergency key."`
	User     string    `json:"user,omitempty" doc:"The public nkey of the user that the logged action affected."`
	Room     RoomID    `json:"room,omitempty" doc:"The ID of the room that the logged action affected, if any."` // the affected room
	From     string    `json:"from,omitempty" doc:"The network address that the logged request or connection came from."`
	Request  string    `json:"request,omitempty" doc:"The ID of the API request. A change is logged twice, when it is attempted and when its outcome is known, and both entries have this ID."`
	Result   string    `json:"result" doc:"The outcome of the action. Empty if this entry was written before the action ran, in which case a later entry has the outcome."`
	Code     Code      `json:"code,omitempty" doc:"The error code, if the action was rejected or failed."`
	Revision uint64    `json:"revision,omitempty" doc:"The version number of the record, such as a user or room membership, that the logged action changed."`
	Detail   string    `json:"detail,omitempty" doc:"A short, human-readable description of the logged action."`

	// Earlier releases set Account only in the entries about a stream. See also IsAboutAccount.
	Account AppAccount `json:"app_account,omitempty" doc:"The application account, if the logged action concerned exactly one. Older releases set it only for actions on streams."`
	Stream  string     `json:"stream,omitempty"` // chosen by an application, so display it only as text
}

// AuditRecord is an audit log entry with its position. Entries are stored in batches called blocks. Seq is the stream
// sequence of the block, and Index is the entry's position in it.
type AuditRecord struct {
	AuditEntry
	Seq      uint64 `json:"seq" doc:"The sequence number of the block (a batch of entries) that contains this entry."`
	Index    int    `json:"index" doc:"The entry's position within the batch of entries (block) that it was stored in."`
	Instance string `json:"instance" doc:"The process that wrote the entry, such as membership-n1, authcallout-n2 or unibusctl-direct."`
}

// AuditBlock is one raw message of the audit log's stream: see docs/design/audit.md.
type AuditBlock struct {
	Seq     uint64 `json:"seq"`
	Subject string `json:"subject"`
	Data    []byte `json:"data"`
}

// AuditBlocks is a page of blocks in order, with the current first and last sequence numbers of the audit log.
type AuditBlocks struct {
	Blocks []AuditBlock `json:"blocks"`
	First  uint64       `json:"first" doc:"The JetStream sequence number of the oldest block (batch of entries) in the audit log."`
	Last   uint64       `json:"last" doc:"The JetStream sequence number of the newest block (batch of entries) in the audit log."`
}

// AuditReport is the result of verifying the whole audit log.
type AuditReport struct {
	OK          bool             `json:"ok" doc:"True if no integrity problem was found."`
	Blocks      int              `json:"blocks"`
	Entries     int              `json:"entries"`
	Dropped     uint64           `json:"dropped" doc:"The number of entries that the services reported being unable to write."`
	Chains      []AuditChain     `json:"chains"`
	Checkpoints int              `json:"checkpoints" doc:"The number of checkpoints, which are periodic signatures over the log so far."`
	Signers     []string         `json:"signers" doc:"The public nkeys that made the audit log's periodic signatures (checkpoints)."`
	Unsigned    int              `json:"unsigned" doc:"The number of blocks (batches of entries) that the log's periodic signatures don't cover yet."`
	Findings    []AuditFinding   `json:"findings"`
	FirstSeq    uint64           `json:"first_seq"`
	LastSeq     uint64           `json:"last_seq"`
	Kept        []AuditRetention `json:"kept" doc:"How much history each of the JetStream streams that store the audit log contains."`

	// UntrustedSigners are the nkeys that have signed a checkpoint, but aren't trusted. Each is either a former key of
	// the cluster or a forger's. Nodes of earlier releases don't list them.
	UntrustedSigners []string `json:"untrusted_signers,omitempty" doc:"Keys that signed part of the audit log, but aren't among the keys that this check trusts. Each is either a previous key of the cluster or a sign of forgery."`

	// Notes are observations that do not affect OK, such as a writer whose clock went back.
	Notes []AuditFinding `json:"notes,omitempty" doc:"Oddities that don't count as tampering, such as a node's clock going backwards."`
}

// AuditRetention describes the retention of one stream of the audit log. The stream must contain all entries since its
// creation, or at least those of the last PromisedSeconds.
type AuditRetention = AuditKept

// AuditKept is the name of [AuditRetention] in the OpenAPI document, whose schemas are named after the Go types.
type AuditKept struct {
	Stream          string     `json:"stream"`
	Oldest          *time.Time `json:"oldest" doc:"The time of the oldest stored entry, or null if the stream is empty."`
	PromisedSeconds int64      `json:"promised_seconds" doc:"How many seconds this stream is meant to keep audit log entries for."`
}

// AuditChain summarizes the hash-linked audit log blocks that one program instance has written.
type AuditChain struct {
	Instance string `json:"instance" doc:"The service process that wrote this part of the audit log, such as membership-n1."`
	First    uint64 `json:"first" doc:"The number of the oldest stored block (batch of audit log entries) from this process, which numbers its blocks consecutively."`
	Last     uint64 `json:"last" doc:"The number of the newest block (batch of audit log entries) from this process, which numbers its blocks consecutively."`
	Head     string `json:"head" doc:"The hash of the newest block (batch of audit log entries) that this process wrote, in hex."`
}

// AuditFinding is one integrity problem in the audit log, with its position.
type AuditFinding struct {
	Seq      uint64 `json:"seq" doc:"The JetStream sequence number of the block (batch of audit log entries) that has the problem, or 0 if the problem isn't in a stored block."`
	Instance string `json:"instance" doc:"The service process, such as membership-n1, that wrote the block (batch of audit log entries) in which the problem was found."`
	N        uint64 `json:"n" doc:"The number of the block (batch of audit log entries) that has the problem. Each process numbers the blocks that it writes consecutively."`
	Problem  string `json:"problem"`
}
