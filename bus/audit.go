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
	Action   string    `json:"action"`            // user.add, room.member.remove, connect, ...
	Actor    string    `json:"actor,omitempty"`   // authenticated nkey of the caller, or "direct"
	User     string    `json:"user,omitempty"`    // nkey of the affected user
	Room     RoomID    `json:"room,omitempty"`    // the affected room
	From     string    `json:"from,omitempty"`    // address of the caller
	Request  string    `json:"request,omitempty"` // id of the request; attempt and outcome share it
	Result   string    `json:"result"`            // empty for an attempt; otherwise one of AuditResults
	Code     Code      `json:"code,omitempty"`    // reason if it was refused or failed
	Revision uint64    `json:"revision,omitempty"`
	Detail   string    `json:"detail,omitempty"` // one short human-readable line

	// Only the entries about a stream have Account and Stream. See also IsAboutAccount.
	Account AppAccount `json:"app_account,omitempty"`
	Stream  string     `json:"stream,omitempty"` // chosen by an application, so display it only as text
}

// AuditRecord is an audit log entry with its position. Entries are stored in batches called blocks. Seq is the stream
// sequence of the block, and Index is the entry's position in it.
type AuditRecord struct {
	AuditEntry
	Seq      uint64 `json:"seq"`
	Index    int    `json:"index"`
	Instance string `json:"instance"` // the writer: membership-n1, authcallout-n2, unibusctl-direct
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
	First  uint64       `json:"first"`
	Last   uint64       `json:"last"`
}

// AuditReport is the result of verifying the whole audit log.
type AuditReport struct {
	OK          bool             `json:"ok"`
	Blocks      int              `json:"blocks"`
	Entries     int              `json:"entries"`
	Dropped     uint64           `json:"dropped"` // lost entries, as counted by the writers
	Chains      []AuditChain     `json:"chains"`
	Checkpoints int              `json:"checkpoints"`
	Signers     []string         `json:"signers"`  // nkeys that signed the checkpoints
	Unsigned    int              `json:"unsigned"` // blocks that no checkpoint covers yet
	Findings    []AuditFinding   `json:"findings"`
	FirstSeq    uint64           `json:"first_seq"`
	LastSeq     uint64           `json:"last_seq"`
	Kept        []AuditRetention `json:"kept"`

	// UntrustedSigners are the nkeys that have signed a checkpoint, but aren't trusted. Each is either a former key of
	// the cluster or a forger's. Nodes of earlier releases don't list them.
	UntrustedSigners []string `json:"untrusted_signers,omitempty"`

	// Notes are observations that do not affect OK, such as a writer whose clock went back.
	Notes []AuditFinding `json:"notes,omitempty"`
}

// AuditRetention describes the retention of one stream of the audit log. The stream must contain all entries since its
// creation, or at least those of the last PromisedSeconds.
type AuditRetention = AuditKept

// AuditKept is the older name of [AuditRetention]. New code should use AuditRetention. The type is defined under this name
// because the released API of other packages refers to it.
type AuditKept struct {
	Stream          string     `json:"stream"`
	Oldest          *time.Time `json:"oldest"` // null if the stream is empty
	PromisedSeconds int64      `json:"promised_seconds"`
}

// AuditChain summarizes the hash-linked audit log blocks that one program instance has written.
type AuditChain struct {
	Instance string `json:"instance"`
	First    uint64 `json:"first"` // number of the oldest stored block
	Last     uint64 `json:"last"`
	Head     string `json:"head"` // hash of the last block, hex
}

// AuditFinding is one integrity problem in the audit log, with its position.
type AuditFinding struct {
	Seq      uint64 `json:"seq"` // sequence of the block; 0 if the finding concerns no stored block
	Instance string `json:"instance"`
	N        uint64 `json:"n"`
	Problem  string `json:"problem"`
}
