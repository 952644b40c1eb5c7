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
// user is over the limit, each auth service logs it once per AuditConnectionLimitInterval.
const (
	AuditConnectionLimit         = "connect.crowded"
	AuditConnectionLimitInterval = 10 * time.Minute
)

// AuditResults returns the possible values of AuditEntry.Result. Only AuditConnect entries use "allow" and "deny".
func AuditResults() []string {
	return []string{"ok", "already", "unproven", "refused", "failed", "allow", "deny"}
}

// AuditVerifyTimeout is the timeout for reading and verifying the whole audit log, which can take 512 MiB on each node.
const AuditVerifyTimeout = 2 * time.Minute

// AuditEntry is one entry of the audit log. It never contains a secret: no token, seed, signature, payload or request
// body.
type AuditEntry struct {
	At       time.Time `json:"at"`
	Kind     AuditKind `json:"kind"`
	Action   string    `json:"action" doc:"What was done, such as user.add, room.member.remove or connect."`
	Actor    string    `json:"actor,omitempty" doc:"The public nkey of the user who acted, or the word direct if the operator key was used."`
	User     string    `json:"user,omitempty" doc:"The public nkey of the affected user."`
	Room     RoomID    `json:"room,omitempty"` // the affected room
	From     string    `json:"from,omitempty" doc:"The caller's network address."`
	Request  string    `json:"request,omitempty" doc:"The request ID. The entries for an attempt and its outcome have the same ID."`
	Result   string    `json:"result" doc:"The outcome of the action. Empty in an entry that records an attempt."`
	Code     Code      `json:"code,omitempty" doc:"The error code, if the action was rejected or failed."`
	Revision uint64    `json:"revision,omitempty"`
	Detail   string    `json:"detail,omitempty" doc:"A short description for people."`

	// Only the entries about a stream have Account and Stream. See also IsAboutAccount.
	Account AppAccount `json:"app_account,omitempty"`
	Stream  string     `json:"stream,omitempty"` // chosen by an application, so display it only as text
}

// AuditRecord is an audit log entry with its position. Entries are stored in batches called blocks. Seq is the stream
// sequence of the block, and Index is the entry's position in it.
type AuditRecord struct {
	AuditEntry
	Seq      uint64 `json:"seq" doc:"The sequence number of the block (a batch of entries) that contains this entry."`
	Index    int    `json:"index" doc:"The entry's position within its block."`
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
	First  uint64       `json:"first" doc:"The sequence number of the oldest block in the audit log."`
	Last   uint64       `json:"last" doc:"The sequence number of the newest block in the audit log."`
}

// AuditReport is the result of verifying the whole audit log.
type AuditReport struct {
	OK          bool             `json:"ok" doc:"True if no integrity problem was found."`
	Blocks      int              `json:"blocks"`
	Entries     int              `json:"entries"`
	Dropped     uint64           `json:"dropped" doc:"The number of entries that the services reported being unable to write."`
	Chains      []AuditChain     `json:"chains"`
	Checkpoints int              `json:"checkpoints" doc:"The number of checkpoints, which are periodic signatures over the log so far."`
	Signers     []string         `json:"signers" doc:"The public nkeys that signed the checkpoints."`
	Unsigned    int              `json:"unsigned" doc:"The number of blocks that aren't covered by a signature yet."`
	Findings    []AuditFinding   `json:"findings"`
	FirstSeq    uint64           `json:"first_seq"`
	LastSeq     uint64           `json:"last_seq"`
	Kept        []AuditRetention `json:"kept" doc:"How far back each of the audit log's streams goes."`

	// UntrustedSigners are the nkeys that have signed a checkpoint, but aren't trusted. Each is either a former key of
	// the cluster or a forger's. Nodes of earlier releases don't list them.
	UntrustedSigners []string `json:"untrusted_signers,omitempty" doc:"Keys that signed a checkpoint but aren't trusted. Each is either a previous key of the cluster or a sign of forgery."`

	// Notes are observations that do not affect OK, such as a writer whose clock went back.
	Notes []AuditFinding `json:"notes,omitempty" doc:"Observations that don't affect ok, such as a node's clock going backwards."`
}

// AuditRetention describes the retention of one stream of the audit log. The stream must contain all entries since its
// creation, or at least those of the last PromisedSeconds.
type AuditRetention = AuditKept

// AuditKept is the older name of [AuditRetention]. New code should use AuditRetention. The type is defined under this name
// because the released API of other packages refers to it.
type AuditKept struct {
	Stream          string     `json:"stream"`
	Oldest          *time.Time `json:"oldest" doc:"The time of the oldest stored entry, or null if the stream is empty."`
	PromisedSeconds int64      `json:"promised_seconds" doc:"How long entries are meant to be kept."`
}

// AuditChain summarizes the hash-linked audit log blocks that one program instance has written.
type AuditChain struct {
	Instance string `json:"instance" doc:"The process that wrote the blocks, such as membership-n1."`
	First    uint64 `json:"first" doc:"The number of the oldest block that is still stored."`
	Last     uint64 `json:"last" doc:"The number of the newest block."`
	Head     string `json:"head" doc:"The hash of the newest block, in hex."`
}

// AuditFinding is one integrity problem in the audit log, with its position.
type AuditFinding struct {
	Seq      uint64 `json:"seq" doc:"The sequence number of the affected block, or 0 if the problem isn't about a stored block."`
	Instance string `json:"instance" doc:"The process that wrote the affected block."`
	N        uint64 `json:"n" doc:"The block's number among those written by the same process."`
	Problem  string `json:"problem"`
}
